# Where an operator's commands run: kubectl exec folkmoot-admin-0 -- folkmoot member ls
# They need the members' names, which resolve only inside, and a client's certificate.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: folkmoot-admin
spec:
  serviceName: folkmoot-admin
  selector:
    matchLabels: { app.kubernetes.io/name: folkmoot-admin }
  template:
    metadata:
      labels: { app.kubernetes.io/name: folkmoot-admin }
    spec:
      terminationGracePeriodSeconds: 1
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 7400
        runAsGroup: 7400
        fsGroup: 7400
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: admin
          image: folkmoot
          command: [sleep, infinity]
          env:
            # The second service answers without a leader, too, when no pod is ready.
            - { name: FOLKMOOT_URL, value: "folkmoots://folkmoot,folkmoot-members" }
            - { name: FOLKMOOT_TLS_DIRECTORY, value: /etc/folkmoot/tls }
          resources:
            requests: { cpu: 10m, memory: 64Mi }
            limits: { memory: 1Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: tmp, mountPath: /tmp }
            - { name: tls, mountPath: /etc/folkmoot/tls, readOnly: true }
      volumes:
        - { name: tmp, emptyDir: {} }
        - name: tls
          secret: { secretName: folkmoot-admin-tls, defaultMode: 288 } # 0440
