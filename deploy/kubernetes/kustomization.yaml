# kubectl apply -k deploy/kubernetes: see docs/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [servers.yaml, admin.yaml]
images:
  - name: folkmoot
    newName: registry.example/folkmoot # where you have pushed it
    newTag: "1"
