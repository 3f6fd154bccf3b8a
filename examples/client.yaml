# A Job that calls the Service of web.yaml by its name. `kubectl logs job/client` shows who answered.
apiVersion: batch/v1
kind: Job
metadata:
  name: client
spec:
  template:
    spec:
      restartPolicy: OnFailure
      containers:
      - name: client
        image: localhost/hello:1
        args: ["web:80"]
