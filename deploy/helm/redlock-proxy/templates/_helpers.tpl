{{/* The prefix of all names. It leaves room for "-primary" in a StatefulSet's name, which may have 52 characters. */}}
{{- define "redlock-proxy.name" -}}
{{- $name := ternary .Release.Name (printf "%s-redlock-proxy" .Release.Name) (contains "redlock-proxy" .Release.Name) -}}
{{- $name | replace "." "-" | trunc 44 | trimAll "-" -}}
{{- end }}

{{/* The labels of a resource. Pods get only selector labels, so that a new chart version alone restarts no primary. */}}
{{- define "redlock-proxy.labels" -}}
app.kubernetes.io/name: redlock-proxy
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* The selector labels of a component, on one line. The argument is a list of the root context and the component. */}}
{{- define "redlock-proxy.selector" -}}
{{- $release := (first .).Release.Name -}}
{{- dict "app.kubernetes.io/name" "redlock-proxy" "app.kubernetes.io/instance" $release "app.kubernetes.io/component" (last .) | toJson -}}
{{- end }}

{{/* The part of a Dragonfly primary's address that follows its pod's name. */}}
{{- define "redlock-proxy.primaryDomain" -}}
{{ include "redlock-proxy.name" . }}-primary.{{ .Release.Namespace }}.svc:6379
{{- end }}

{{/* The proxy's configuration file: the value `config`, plus the keys that the chart derives from other values. */}}
{{- define "redlock-proxy.config" -}}
{{- $config := deepCopy .Values.config -}}
{{- if or $config.listen ($config.admin).listen -}}
  {{- fail "remove config.listen and config.admin.listen: the chart's Services and probes need the ports 6379 and 9379. For TLS, set tls.secretName" -}}
{{- end -}}

{{- $clients := dict "address" "0.0.0.0:6379" -}}
{{- with .Values.tls.secretName -}}
  {{- $_ := set $clients "tls" (dict "cert_file" (printf "/run/secrets/%s/tls.crt" .) "key_file" (printf "/run/secrets/%s/tls.key" .)) -}}
{{- end -}}
{{- /* The second address is for the command-line tools in the pod, which then need no TLS. */ -}}
{{- $config = merge $config (dict "listen" (list $clients "127.0.0.1:6378") "admin" (dict "listen" "0.0.0.0:9379")) -}}

{{- if .Values.auth.secretName -}}
  {{- if or ($config.auth).password ($config.auth).password_file -}}
    {{- fail "config.auth has a password, and auth.secretName names another: remove the first, or set the second to \"\"" -}}
  {{- end -}}
  {{- $file := printf "/run/secrets/%s/%s" .Values.auth.secretName .Values.auth.secretKey -}}
  {{- $config = merge $config (dict "auth" (dict "password_file" $file)) -}}
{{- end -}}

{{- if .Values.dragonfly.enabled -}}
  {{- if or $config.primaries $config.cluster -}}
    {{- fail "dragonfly.enabled provides the primaries: remove config.primaries and config.cluster, or disable it" -}}
  {{- end -}}
  {{- $file := printf "/run/secrets/%s/%s" .Values.dragonfly.auth.secretName .Values.dragonfly.auth.secretKey -}}
  {{- $primaries := list -}}
  {{- range until 3 -}}
    {{- $address := printf "%s-primary-%d.%s" (include "redlock-proxy.name" $) . (include "redlock-proxy.primaryDomain" $) -}}
    {{- $primaries = append $primaries (dict "address" $address "password_file" $file) -}}
  {{- end -}}
  {{- $_ := set $config "primaries" $primaries -}}
{{- else if not (or $config.primaries $config.cluster $config.upstream) -}}
  {{- fail "the proxy needs primaries: set dragonfly.enabled=true, or name your servers in config.primaries or config.cluster" -}}
{{- end -}}
{{- toYaml $config -}}
{{- end }}

{{/* The names of the Secrets that the proxy mounts, each once, as a JSON array. */}}
{{- define "redlock-proxy.secrets" -}}
{{- $primaries := ternary .Values.dragonfly.auth.secretName "" .Values.dragonfly.enabled -}}
{{- concat (list .Values.auth.secretName .Values.tls.secretName $primaries) (.Values.secrets | default list) | compact | uniq | toJson -}}
{{- end }}

{{- define "redlock-proxy.containerSecurity" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities: {drop: [ALL]}
{{- end }}
