//! Tests that need a node or cert-manager. Only `make test-long` runs them, in a Kubernetes of their own.

mod cert_manager;
mod pods;
