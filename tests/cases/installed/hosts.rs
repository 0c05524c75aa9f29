//! `deploy/hosts`, on machines that are network namespaces with an `sshd`.
