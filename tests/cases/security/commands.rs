//! The commands for users, ACLs, quotas, tokens and certificates, and `deploy/cluster up --secure`.
