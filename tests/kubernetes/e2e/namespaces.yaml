# Both namespaces enforce the Pod Security Standard "restricted".
apiVersion: v1
kind: Namespace
metadata:
  name: warren
  labels: {pod-security.kubernetes.io/enforce: restricted}
---
apiVersion: v1
kind: Namespace
metadata:
  name: shop
  labels: {pod-security.kubernetes.io/enforce: restricted}
