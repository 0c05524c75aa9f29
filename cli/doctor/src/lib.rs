//! The checks of `odradek doctor`: facts of a machine and its configs, and the findings that follow from them.
