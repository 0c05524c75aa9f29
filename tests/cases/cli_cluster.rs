//! The command line's commands on topics, groups, configs and the cluster's health.
