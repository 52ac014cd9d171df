{{- if .Values.networkPolicy.enabled -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "bflnode.name" . }}
  labels: {{- include "bflnode.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "bflnode.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 26656}]
    {{- with .Values.networkPolicy.rpcFrom }}
    - ports: [{port: 26657}]
      from: {{- toYaml . | nindent 8 }}
    {{- end }}
{{- end }}
