# A local cluster for Warren, for kind 0.28 or newer: kind create cluster --config deploy/kind.yaml
kind: Cluster
apiVersion: kind.x-k8s.io/v1alpha4
name: warren
nodes:
  - role: control-plane
