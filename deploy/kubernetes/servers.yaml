# Generated from deploy/helm/folkmoot by `python -m tools.chart`.
# The address that clients connect to first.
apiVersion: v1
kind: Service
metadata:
  name: folkmoot
spec:
  selector: { app.kubernetes.io/name: folkmoot }
  ports:
    - { name: client, port: 7400 }
---
# A DNS name for each pod.
apiVersion: v1
kind: Service
metadata:
  name: folkmoot-members
spec:
  clusterIP: None
  publishNotReadyAddresses: true # pods must find each other to become ready
  selector: { app.kubernetes.io/name: folkmoot }
  ports:
    - { name: client, port: 7400 }
    - { name: peer, port: 7410 }
    - { name: admin, port: 7420 }
---
# A flood on the admin port would fail the probes and restart pods. The kubelet is always allowed.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: folkmoot
spec:
  podSelector:
    matchLabels: { app.kubernetes.io/name: folkmoot }
  ingress:
    - ports: [{ port: 7400 }]
    - ports: [{ port: 7410 }]
      from:
        - podSelector:
            matchLabels: { app.kubernetes.io/name: folkmoot }
    - ports: [{ port: 7420 }]
      from:
        - namespaceSelector: # where Prometheus runs
            matchLabels: { kubernetes.io/metadata.name: "monitoring" }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: folkmoot
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: folkmoot }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: folkmoot
spec:
  replicas: 3 # before lowering it, run `folkmoot member remove`
  serviceName: folkmoot-members
  podManagementPolicy: Parallel # the first pod cannot become ready alone
  selector:
    matchLabels: { app.kubernetes.io/name: folkmoot }
  template:
    metadata:
      labels:
        app.kubernetes.io/name: folkmoot
    spec:
      terminationGracePeriodSeconds: 30 # a leader transfers leadership within 5 s of SIGTERM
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
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app.kubernetes.io/name: folkmoot }
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: folkmoot }
      containers:
        - name: folkmoot
          command:
            - /bin/sh
            - -euc
            - |
              domain=folkmoot-members.$NAMESPACE.svc
              at() { echo "folkmoot-$1.$domain:7410,folkmoot-$1.$domain:7400"; }
              n=${POD##*-}
              set -- --log-level info "$@"
              if [ "$n" -ge 3 ] || [ "${BEGUN:-}" = true ]; then
                exec folkmoot server --address "$(at "$n")" --join folkmoot:7400 "$@"
              fi
              if [ -e "$FOLKMOOT_DATA_DIR.restore" ] && [ ! -e "$FOLKMOOT_DATA_DIR/MANIFEST" ]; then
                echo "a restore into this volume failed: delete the data volumes, then install again" >&2
                exit 1
              fi
              exec folkmoot server --node-id "$((n + 1))" \
                --member "1=$(at 0)" --member "2=$(at 1)" --member "3=$(at 2)" "$@"
            - folkmoot # $0 of the script
          image: folkmoot
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 500m
              memory: 1Gi
          env:
            - name: POD
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: BEGUN # once set, a pod with an empty volume joins and never creates a cluster
              valueFrom: { configMapKeyRef: { name: folkmoot, key: begun, optional: true } }
            - { name: FOLKMOOT_TLS_DIRECTORY, value: /etc/folkmoot/tls }
          volumeMounts:
            - { name: data, mountPath: /var/lib/folkmoot }
            - { name: tls, mountPath: /etc/folkmoot/tls, readOnly: true }
          ports:
            - { name: client, containerPort: 7400 }
            - { name: peer, containerPort: 7410 }
            - { name: admin, containerPort: 7420 }
          startupProbe:
            httpGet: { scheme: HTTPS, port: admin, path: /health/live }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 150
          livenessProbe: # passes without a leader, because a restart would not help
            httpGet: { scheme: HTTPS, port: admin, path: /health/live }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { scheme: HTTPS, port: admin, path: /health/ready }
            # Lets DNS caches expire before the next pod stops. minReadySeconds would not delay
            # evictions, and older controllers ignore it with the Parallel policy.
            initialDelaySeconds: 30
            periodSeconds: 3
            timeoutSeconds: 2
      volumes:
        - name: tls
          secret: { secretName: "folkmoot-tls", defaultMode: 288 } # 0440, readable through fsGroup
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
