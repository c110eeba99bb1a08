# kubectl apply -k deploy/kubernetes: see docs/kubernetes.md.
# To switch to the Helm chart, install it as `folkmoot` with --take-ownership (and --force-conflicts
# in Helm 4), keeping your replicas, secrets and volume size.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [servers.yaml, admin.yaml]
images:
  - name: folkmoot
    newName: registry.example/folkmoot # your registry
    newTag: "1"
