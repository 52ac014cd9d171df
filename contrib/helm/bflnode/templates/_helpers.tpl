{{/* A StatefulSet's name may have 52 characters: Kubernetes appends a hash to it in a label. */}}
{{- define "bflnode.name" -}}
{{- $name := ternary .Release.Name (printf "%s-bflnode" .Release.Name) (contains "bflnode" .Release.Name) -}}
{{- if gt (len $name) 52 -}}{{- fail "the release name is too long: use at most 44 characters" -}}{{- end -}}
{{- $name -}}
{{- end -}}

{{- define "bflnode.selector" -}}
app.kubernetes.io/name: bflnode
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "bflnode.labels" -}}
{{ include "bflnode.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end -}}

{{/* Refuses values that contradict each other, or that would have no effect. */}}
{{- define "bflnode.validate" -}}
{{- $service := .Values.p2p.service -}}
{{- if and (eq $service.type "NodePort") (not $service.nodePort) -}}
{{- fail "the node must know the port that peers dial: set p2p.service.nodePort" -}}
{{- end -}}
{{- if and (eq $service.type "ClusterIP") $service.nodePort -}}
{{- fail "p2p.service.nodePort needs p2p.service.type NodePort or LoadBalancer" -}}
{{- end -}}
{{- if and .Values.p2p.externalPort (not .Values.p2p.externalHost) -}}
{{- fail "p2p.externalPort needs p2p.externalHost" -}}
{{- end -}}
{{- if and .Values.secrets.passphraseKey (not .Values.secrets.files) -}}
{{- fail "secrets.passphraseKey is a key of a Secret: name that Secret in secrets.files" -}}
{{- end -}}
{{- if and .Values.init.args (not .Values.init.genesisConfigMap) -}}
{{- fail "init.args needs init.genesisConfigMap" -}}
{{- end -}}
{{- if and (.Values.sandbox).seccompProfile (not (.Values.sandbox).enabled) -}}
{{- fail "sandbox.seccompProfile needs sandbox.enabled" -}}
{{- end -}}
{{- if and .Values.ingress.enabled (not .Values.ingress.host) -}}
{{- fail "the Ingress needs a host name: set ingress.host" -}}
{{- end -}}
{{- if and .Values.ingress.enabled .Values.networkPolicy.enabled (not .Values.networkPolicy.rpcFrom) -}}
{{- fail "the NetworkPolicy would block the Ingress: add its controller to networkPolicy.rpcFrom" -}}
{{- end -}}
{{- range $setting := list "p2p.host" "p2p.port" "p2p.external_host" "p2p.external_port" "rpc.host" "rpc.port" -}}
{{- $parts := splitList "." $setting -}}
{{- if hasKey (get $.Values.settings (first $parts) | default dict) (last $parts) -}}
{{- fail (printf "the chart sets settings.%s itself: use p2p.externalHost, p2p.externalPort and p2p.service" $setting) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* The node's settings as environment variables: the chart's defaults, then the user's. */}}
{{- define "bflnode.settings" -}}
{{- $settings := deepCopy .Values.settings -}}
{{- $service := .Values.p2p.service -}}
{{- $p2p := dict "host" "0.0.0.0" "port" 26656 -}}
{{- with .Values.p2p.externalHost -}}
{{- $port := $.Values.p2p.externalPort | default (ternary $service.nodePort $service.port (eq $service.type "NodePort")) -}}
{{- $p2p = merge $p2p (dict "external_host" . "external_port" $port) -}}
{{- end -}}
{{- $rpc := printf "%s-rpc" (include "bflnode.name" .) -}}
{{- $names := list $rpc (printf "%s.%s" $rpc .Release.Namespace) (printf "%s.%s.svc" $rpc .Release.Namespace) -}}
{{- $names = concat $names (dig "rpc" "host_names" list $settings) -}}
{{- $defaults := dict "p2p" $p2p "rpc" (dict "host" "0.0.0.0" "port" 26657) -}}
{{- if .Values.ingress.enabled -}}
{{- $names = append $names .Values.ingress.host -}}
{{- $_ := set $defaults "dashboard" (dict "public_url" (printf "https://%s" .Values.ingress.host)) -}}
{{- end -}}
{{- if .Values.gpu.count -}}
{{- $_ := set $defaults "training" (dict "device" "cuda") -}}
{{- end -}}
{{- $settings = mergeOverwrite $defaults $settings -}}
{{- $_ := set $settings.rpc "host_names" $names -}}
{{- include "bflnode.variables" (list "BFLNODE_" $settings) -}}
{{- end -}}

{{/* Flattens (prefix, table). Kubernetes expands $(NAME) in a value, unless the dollar sign is doubled. */}}
{{- define "bflnode.variables" -}}
{{- $prefix := first . -}}
{{- range $key, $value := last . -}}
{{- if kindIs "map" $value -}}
{{- include "bflnode.variables" (list (printf "%s%s__" $prefix (upper $key)) $value) -}}
{{- else }}
- name: {{ printf "%s%s" $prefix (upper $key) | quote }}
  value: {{ ternary $value (toJson $value) (kindIs "string" $value) | replace "$" "$$" | quote }}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* The fields that the node's container and the init container share. */}}
{{- define "bflnode.container" -}}
{{- $image := .Values.image -}}
{{- $repository := required "set image.repository to the image that you built from contrib/docker/Dockerfile" $image.repository -}}
{{- if $image.digest -}}
image: {{ printf "%s@%s" $repository $image.digest | quote }}
{{- else -}}
image: {{ printf "%s:%s" $repository ($image.tag | default .Chart.AppVersion) | quote }}
{{- end }}
imagePullPolicy: {{ $image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- if (.Values.sandbox).enabled }}
  procMount: Unmasked
  appArmorProfile: {type: Unconfined}
  {{- with .Values.sandbox.seccompProfile }}
  seccompProfile: {type: Localhost, localhostProfile: {{ quote . }}}
  {{- else }}
  seccompProfile: {type: Unconfined}
  {{- end }}
{{- end }}
{{- $resources := deepCopy .Values.resources }}
{{- if .Values.gpu.count }}
{{- $resources = mergeOverwrite $resources (dict "limits" (dict .Values.gpu.resource .Values.gpu.count)) }}
{{- end }}
resources: {{- toYaml $resources | nindent 2 }}
env:
{{- include "bflnode.settings" . }}
{{- with .Values.secrets.passphraseKey }}
- name: BFLNODE_PASSPHRASE_FILE
  value: {{ printf "/run/secrets/bflnode/%s" . | quote }}
{{- end }}
{{- with .Values.secrets.environment }}
envFrom:
- secretRef: {name: {{ quote . }}}
{{- end }}
volumeMounts:
- {name: home, mountPath: /home/node/bflnode}
- {name: tmp, mountPath: /tmp}
{{- $extraPaths := list }}
{{- range .Values.extraVolumeMounts }}{{ $extraPaths = append $extraPaths (clean .mountPath) }}{{ end }}
{{- if not (has "/dev/shm" $extraPaths) }}
- {name: bflnode-shm, mountPath: /dev/shm}
{{- end }}
{{- if .Values.secrets.files }}
- {name: secrets, mountPath: /run/secrets/bflnode, readOnly: true}
{{- end }}
{{- if .Values.init.genesisConfigMap }}
- {name: genesis, mountPath: /run/genesis, readOnly: true}
{{- end }}
{{- with .Values.extraVolumeMounts }}
{{ toYaml . }}
{{- end }}
{{- end -}}
