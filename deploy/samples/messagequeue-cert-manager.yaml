# A MessageQueue with a certificate from cert-manager (https://cert-manager.io), which must be installed.
# The first three objects create a private CA. If you already have an issuer, omit them and point issuerRef at it.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: self-signed
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: authority
spec:
  isCA: true
  commonName: authority
  secretName: authority
  duration: 26280h
  # Keep the key on renewal, so clients that trust the old CA certificate continue to work.
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Never}
  issuerRef: {name: self-signed}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: authority
spec:
  ca: {secretName: authority}
---
apiVersion: warrenmq.dev/v1beta1
kind: MessageQueue
metadata:
  name: hello
spec:
  storage:
    size: 1Gi
  tls:
    mode: CertManager
    issuerRef: {name: authority, kind: Issuer}
