//! The Helm chart: its linter, its golden files, and the commands that its pods run.
