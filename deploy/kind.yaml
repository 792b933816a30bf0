# A local cluster for Warren, for kind 0.30 or newer: kind create cluster --config deploy/kind.yaml
kind: Cluster
apiVersion: kind.x-k8s.io/v1alpha4
name: warren
# A mutating admission policy injects the sidecar. Kubernetes 1.34 and 1.35 need these two settings for it.
featureGates:
  MutatingAdmissionPolicy: true
runtimeConfig:
  admissionregistration.k8s.io/v1beta1: "true"
nodes:
  - role: control-plane
