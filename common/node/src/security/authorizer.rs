//! Decides by the ACLs of the metadata, and logs denials.
