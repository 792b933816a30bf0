# One broker with a small volume. The Secret hello-default-user contains its address and credentials.
apiVersion: warrenmq.dev/v1beta1
kind: MessageQueue
metadata:
  name: hello
spec:
  replicas: 1
  storage:
    size: 1Gi
