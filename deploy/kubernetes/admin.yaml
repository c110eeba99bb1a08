# Generated from deploy/helm/folkmoot by `python -m tools.chart`.
# Runs administrative commands, which need a certificate and the members' in-cluster names:
# kubectl exec folkmoot-admin-0 -- folkmoot member ls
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
      enableServiceLinks: false # FOLKMOOT_* variables are settings
      automountServiceAccountToken: false
      securityContext:
        fsGroup: 7400
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 7400
        runAsNonRoot: true
        runAsUser: 7400
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: admin
          command: [sleep, infinity]
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 10m
              memory: 64Mi
          image: folkmoot
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          env:
            # The second service also responds when no pod is ready.
            - { name: FOLKMOOT_URL, value: "folkmoots://folkmoot,folkmoot-members" }
            - { name: FOLKMOOT_TLS_DIRECTORY, value: /etc/folkmoot/tls }
          volumeMounts:
            - { name: tmp, mountPath: /tmp }
            - { name: tls, mountPath: /etc/folkmoot/tls, readOnly: true }
      volumes:
        - { name: tmp, emptyDir: {} }
        - name: tls
          secret: { secretName: "folkmoot-admin-tls", defaultMode: 288 } # 0440, readable through fsGroup
