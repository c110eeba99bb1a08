# Mounts a stopped server's volume, for `folkmoot snapshot save --data` and `folkmoot log`.
# Set the image and the claim. For encrypted data, also mount the keyring and set
# FOLKMOOT_STORAGE_KEYRING.
apiVersion: v1
kind: Pod
metadata:
  name: rescue
spec:
  terminationGracePeriodSeconds: 1
  enableServiceLinks: false
  automountServiceAccountToken: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 7400
    runAsGroup: 7400
    seccompProfile: { type: RuntimeDefault }
  containers:
    - name: rescue
      image: registry.example/folkmoot
      command: [sleep, infinity]
      securityContext:
        allowPrivilegeEscalation: false
        capabilities: { drop: [ALL] }
      volumeMounts:
        - { name: data, mountPath: /var/lib/folkmoot }
  volumes:
    - name: data
      persistentVolumeClaim: { claimName: data-folkmoot-0 }
