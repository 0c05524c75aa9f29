//! Sessions, dialers and providers against each other, over local sockets.
