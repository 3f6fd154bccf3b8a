spec:
  template:
    spec:
      containers:
      - name: dummy-provider
        image: addons.test/gatekeeper-dummy-provider:v3.21.1
        imagePullPolicy: IfNotPresent
        volumeMounts: [{name: certificate, mountPath: /etc/ssl/certs}]
      volumes: [{name: certificate, secret: {secretName: provider}}]
