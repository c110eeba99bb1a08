# What programs connect to first: folkmoots://folkmoot
apiVersion: v1
kind: Service
metadata:
  name: folkmoot
spec:
  selector: { app.kubernetes.io/name: folkmoot }
  ports:
    - { name: client, port: 7400 }
---
# A name for each pod.
apiVersion: v1
kind: Service
metadata:
  name: folkmoot-members
spec:
  clusterIP: None
  publishNotReadyAddresses: true # none is ready before they have found each other
  selector: { app.kubernetes.io/name: folkmoot }
  ports:
    - { name: client, port: 7400 }
    - { name: peer, port: 7410 }
    - { name: admin, port: 7420 }
---
# A flood on the admin port makes probes fail, and pods restart. The kubelet is always let in.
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
        - namespaceSelector:
            matchLabels: { kubernetes.io/metadata.name: monitoring } # where Prometheus runs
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
  replicas: 3 # before you lower it: folkmoot member remove
  serviceName: folkmoot-members
  podManagementPolicy: Parallel # the first pod does not get ready alone
  minReadySeconds: 30 # DNS caches forget a pod's old address before the next pod is updated
  selector:
    matchLabels: { app.kubernetes.io/name: folkmoot }
  template:
    metadata:
      labels: { app.kubernetes.io/name: folkmoot }
    spec:
      terminationGracePeriodSeconds: 30 # on SIGTERM a leader hands over, for 5 s at most
      enableServiceLinks: false # FOLKMOOT_* variables are settings
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 7400
        runAsGroup: 7400
        fsGroup: 7400
        fsGroupChangePolicy: OnRootMismatch # else each start opens the data to the group
        seccompProfile: { type: RuntimeDefault }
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
          image: folkmoot
          command:
            - /bin/sh
            - -euc
            - |
              domain=folkmoot-members.$NAMESPACE.svc
              at() { echo "folkmoot-$1.$domain:7410,folkmoot-$1.$domain:7400"; }
              n=${POD##*-}
              if [ "$n" -ge 3 ] || [ "${BEGUN:-}" = true ]; then
                exec folkmoot server --address "$(at "$n")" --join folkmoot:7400
              fi
              exec folkmoot server --node-id "$((n + 1))" \
                --member "1=$(at 0)" --member "2=$(at 1)" --member "3=$(at 2)"
          env:
            - name: POD
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: BEGUN # from then on a pod with an empty volume joins, and begins no cluster
              valueFrom: { configMapKeyRef: { name: folkmoot, key: begun, optional: true } }
            - { name: FOLKMOOT_TLS_DIRECTORY, value: /etc/folkmoot/tls }
          ports:
            - { name: client, containerPort: 7400 }
            - { name: peer, containerPort: 7410 }
            - { name: admin, containerPort: 7420 }
          startupProbe:
            httpGet: { scheme: HTTPS, port: admin, path: /health/live }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 150
          livenessProbe: # needs no leader: a restart would bring none
            httpGet: { scheme: HTTPS, port: admin, path: /health/live }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { scheme: HTTPS, port: admin, path: /health/ready }
            periodSeconds: 3
            timeoutSeconds: 2
          resources: # no limit on the processor: throttling causes elections
            requests: { cpu: 500m, memory: 1Gi }
            limits: { memory: 1Gi }
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/folkmoot }
            - { name: tls, mountPath: /etc/folkmoot/tls, readOnly: true }
      volumes:
        - name: tls
          secret: { secretName: folkmoot-tls, defaultMode: 288 } # 0440: root's, read by fsGroup
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
