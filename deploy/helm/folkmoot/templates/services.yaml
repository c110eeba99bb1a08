{{- $name := include "folkmoot.name" . -}}
# The address that clients connect to first.
apiVersion: v1
kind: Service
metadata: {{- include "folkmoot.metadata" (list . "") | nindent 2 }}
  {{- with (.Values.service).annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  selector: { app.kubernetes.io/name: {{ $name }} }
  ports:
    - { name: client, port: 7400 }
---
# A DNS name for each pod.
apiVersion: v1
kind: Service
metadata: {{- include "folkmoot.metadata" (list . "-members") | nindent 2 }}
  {{- with (.Values.membersService).annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # pods must find each other to become ready
  selector: { app.kubernetes.io/name: {{ $name }} }
  ports:
    - { name: client, port: 7400 }
    - { name: peer, port: 7410 }
    - { name: admin, port: 7420 }
