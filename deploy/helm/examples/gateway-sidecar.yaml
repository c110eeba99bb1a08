# An application with the HTTP gateway as a sidecar, in the namespace of a release named "folkmoot".
# docs/kubernetes.md shows how to create the token. Set both images, then `kubectl apply -f` this file.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: app
spec:
  selector:
    matchLabels: { app.kubernetes.io/name: app }
  template:
    metadata:
      labels: { app.kubernetes.io/name: app }
    spec:
      terminationGracePeriodSeconds: 45 # 30 s for the application, then 15 s for the gateway
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 7400
        seccompProfile: { type: RuntimeDefault }
      initContainers:
        - name: gateway
          restartPolicy: Always # a sidecar: starts before the application and stops after it
          image: registry.example/folkmoot
          command: [folkmoot, gateway, --url, "folkmoots://folkmoot", --listen, "127.0.0.1:7480"]
          env:
            - { name: FOLKMOOT_TLS_DIRECTORY, value: /etc/folkmoot/tls }
          # The probes use exec, because httpGet cannot reach a loopback listener.
          startupProbe:
            exec: { command: [curl, -fsS, --noproxy, "*", "http://127.0.0.1:7480/healthz"] }
            periodSeconds: 1
            failureThreshold: 60
          livenessProbe:
            exec: { command: [curl, -fsS, --noproxy, "*", "http://127.0.0.1:7480/healthz"] }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe: # remove it if the application can serve without Folkmoot
            exec: { command: [curl, -fsS, --noproxy, "*", "http://127.0.0.1:7480/readyz"] }
            timeoutSeconds: 5
          resources:
            requests: { cpu: 100m, memory: 128Mi }
            limits: { memory: 512Mi }
          securityContext: &restricted
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: ca, mountPath: /etc/folkmoot/tls, readOnly: true }
      containers:
        - name: app # replace it with your application
          image: registry.example/folkmoot
          command:
            - /bin/sh
            - -c
            - |
              trap exit TERM
              while :; do
                curl -sS -w '\n' -H "Authorization: Bearer $TOKEN" -X POST \
                  http://127.0.0.1:7480/v1/counters/visits/add
                sleep 1
              done
          env:
            - name: TOKEN
              valueFrom: { secretKeyRef: { name: app-folkmoot, key: token } }
          securityContext: *restricted
      volumes:
        - name: ca # the gateway has no credentials of its own
          secret:
            secretName: app-folkmoot
            items: [{ key: ca.crt, path: ca.crt }]
