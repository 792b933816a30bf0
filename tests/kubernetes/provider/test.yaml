# A small program with a volume. PUT stores a note, GET returns it, and GET /resolve/<name> resolves a
# name.
apiVersion: v1
kind: Namespace
metadata:
  name: notes
  labels:
    pod-security.kubernetes.io/enforce: restricted
---
apiVersion: v1
kind: Service
metadata: {name: notes, namespace: notes}
spec:
  type: NodePort
  selector: {app: notes}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: v1
kind: Service
metadata: {name: notes-headless, namespace: notes}
spec:
  clusterIP: None
  selector: {app: notes}
  ports: [{port: 8080}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: notes, namespace: notes}
spec:
  serviceName: notes-headless
  replicas: 1
  selector: {matchLabels: {app: notes}}
  template:
    metadata: {labels: {app: notes}}
    spec:
      securityContext:
        runAsNonRoot: true
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      # Python ignores SIGTERM as the first process of a container.
      terminationGracePeriodSeconds: 1
      containers:
        - name: notes
          image: warrenmq/pika:test
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          args:
            - -c
            - |
              import http.server, pathlib, socket
              class Notes(http.server.BaseHTTPRequestHandler):
                  def answer(self, body):
                      self.send_response(200)
                      self.end_headers()
                      self.wfile.write(body)
                  def do_PUT(self):
                      body = self.rfile.read(int(self.headers["content-length"]))
                      pathlib.Path("/data/note").write_bytes(body)
                      self.answer(b"stored")
                  def do_GET(self):
                      if self.path.startswith("/resolve/"):
                          self.answer(socket.gethostbyname(self.path.removeprefix("/resolve/")).encode())
                      else:
                          self.answer(pathlib.Path("/data/note").read_bytes())
              http.server.HTTPServer(("", 8080), Notes).serve_forever()
          ports: [{containerPort: 8080}]
          readinessProbe:
            tcpSocket: {port: 8080}
            periodSeconds: 1
          volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 10Mi}}
