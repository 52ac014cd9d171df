{{- $service := .Values.p2p.service -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "bflnode.name" . }}-p2p
  labels: {{- include "bflnode.labels" . | nindent 4 }}
  {{- with $service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $service.type }}
  # A node becomes ready only after its peers have reached it.
  publishNotReadyAddresses: true
  {{- if ne $service.type "ClusterIP" }}
  # Keeps the peers' source addresses, by which the node limits and bans connections.
  externalTrafficPolicy: Local
  {{- end }}
  selector: {{- include "bflnode.selector" . | nindent 4 }}
  ports:
    - name: p2p
      port: {{ $service.port }}
      targetPort: p2p
      {{- with $service.nodePort }}
      nodePort: {{ . }}
      {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "bflnode.name" . }}-rpc
  labels: {{- include "bflnode.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # The dashboard and the metrics explain why a node is not ready.
  publishNotReadyAddresses: true
  selector: {{- include "bflnode.selector" . | nindent 4 }}
  ports:
    - {name: rpc, port: 26657, targetPort: rpc}
