{{- include "bflnode.validate" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "bflnode.name" . }}
  labels: {{- include "bflnode.labels" . | nindent 4 }}
spec:
  # A second pod would be another node with other keys, behind the same address.
  replicas: 1
  # The default policy does not replace a pod that is not ready, such as a node whose peers are offline.
  podManagementPolicy: Parallel
  serviceName: {{ include "bflnode.name" . }}-rpc
  selector:
    matchLabels: {{- include "bflnode.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "bflnode.labels" . | nindent 8 }}
      annotations: {{- merge (dict "kubectl.kubernetes.io/default-container" "node") .Values.podAnnotations | toYaml | nindent 8 }}
    spec:
      automountServiceAccountToken: false
      # A Service's variables, such as BFLNODE_RPC_PORT, would have the prefix of the node's settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      {{- if (.Values.sandbox).enabled }}
      # Kubernetes unmasks /proc only in a user namespace.
      hostUsers: false
      {{- end }}
      securityContext:
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
        fsGroupChangePolicy: OnRootMismatch
        {{- range $field, $id := .Values.user }}
        {{- if $id }}
        {{ $field }}: {{ int64 $id }}
        {{- end }}
        {{- end }}
      {{- with .Values.gpu.runtimeClassName }}
      runtimeClassName: {{ quote . }}
      {{- end }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ quote . }}
        {{- end }}
      {{- end }}
      {{- range $field := list "nodeSelector" "tolerations" "affinity" }}
      {{- with get $.Values $field }}
      {{ $field }}: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- end }}
      {{- if or .Values.init.genesisConfigMap (not .Values.maintenance) }}
      initContainers:
        - name: init
          {{- include "bflnode.container" . | nindent 10 }}
          command:
            - sh
            - -ec
            - |
              if [ ! -e "$BFLNODE_HOME/config/genesis.json" ]; then
                {{- if .Values.init.genesisConfigMap }}
                bflnode init --genesis /run/genesis/genesis.json "$@"
                {{- else }}
                echo "The volume has no home yet. To join a network, set init.genesisConfigMap." \
                  "To found one or to restore a backup, set maintenance=true." >&2
                exit 1
                {{- end }}
              fi
              {{- if .Values.secrets.passphraseKey }}
              if grep -qxE '[0-9a-f]{64}' "$BFLNODE_HOME/config/account.key"; then bflnode keys protect; fi
              {{- end }}
            - init
          args:
            {{- range concat (list "--name" .Release.Name "--approval" .Values.init.approval) .Values.init.args }}
            - {{ replace "$" "$$" . | quote }}
            {{- end }}
      {{- end }}
      containers:
        - name: node
          {{- include "bflnode.container" . | nindent 10 }}
          ports:
            - {name: p2p, containerPort: 26656}
            - {name: rpc, containerPort: 26657}
          {{- if .Values.maintenance }}
          command: [sh, -c, "trap 'exit 0' TERM; sleep infinity & wait"]
          {{- else }}
          args: [start]
          startupProbe:
            httpGet: {path: /livez, port: rpc}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: {{ div .Values.startupSeconds 10 }}
          livenessProbe:
            httpGet: {path: /livez, port: rpc}
            periodSeconds: 30
            timeoutSeconds: 15
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: rpc}
            periodSeconds: 15
            timeoutSeconds: 10
          {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        # A DataLoader's workers pass batches through /dev/shm, which has only 64 MB by default.
        - {name: bflnode-shm, emptyDir: {medium: Memory}}
        {{- with .Values.secrets.files }}
        # Mode 0440: the files belong to root, and the node reads them through fsGroup.
        - {name: secrets, secret: {secretName: {{ quote . }}, defaultMode: 288}}
        {{- end }}
        {{- with .Values.init.genesisConfigMap }}
        - {name: genesis, configMap: {name: {{ quote . }}}}
        {{- end }}
        {{- with .Values.persistence.existingClaim }}
        - {name: home, persistentVolumeClaim: {claimName: {{ quote . }}}}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  {{- if not .Values.persistence.existingClaim }}
  volumeClaimTemplates:
    - metadata:
        name: home
      spec:
        accessModes: [{{ .Values.persistence.accessMode }}]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ quote .Values.persistence.size }}}
  {{- end }}
