{{/* The prefix of all names. It leaves room for "-primary" in a StatefulSet's name, which may have 52 characters. */}}
{{- define "redlock-proxy.name" -}}
{{- $name := ternary .Release.Name (printf "%s-redlock-proxy" .Release.Name) (contains "redlock-proxy" .Release.Name) -}}
{{- .Values.fullnameOverride | default $name | replace "." "-" | trunc 44 | trimAll "-" -}}
{{- end }}

{{/* The labels of a resource. Pods get no version, so that a new chart version alone restarts no primary. */}}
{{- define "redlock-proxy.labels" -}}
{{- $own := dict "app.kubernetes.io/name" "redlock-proxy" "app.kubernetes.io/instance" .Release.Name -}}
{{- $release := dict "app.kubernetes.io/version" .Chart.AppVersion "app.kubernetes.io/managed-by" .Release.Service -}}
{{- merge $own $release (omit .Values.commonLabels "app.kubernetes.io/component") | toYaml -}}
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

{{- /* The proxy's own default follows the node's cores. Without a request, Kubernetes requests the limit. */ -}}
{{- if not (hasKey $config "worker_threads") -}}
  {{- $cpu := ((.Values.resources).requests).cpu | default ((.Values.resources).limits).cpu | default 1 | toString -}}
  {{- $cores := divf (trimSuffix "m" $cpu) (ternary 1000 1 (hasSuffix "m" $cpu)) -}}
  {{- $_ := set $config "worker_threads" (ceil $cores | int | max 1 | min 256) -}}
{{- end -}}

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
  {{- if and (.Values.dragonfly.persistence).enabled (not (hasKey $config "trust_disk")) -}}
    {{- $_ := set $config "trust_disk" true -}}
  {{- end -}}
{{- else if not (or $config.primaries $config.cluster $config.upstream) -}}
  {{- fail "the proxy needs primaries: set dragonfly.enabled=true, or name your servers in config.primaries or config.cluster" -}}
{{- end -}}

{{- /* Such proxies would pass their probes, so a rolling update would go on until no client is served. */ -}}
{{- $auth := $config.auth | default dict -}}
{{- $env := toJson .Values.env -}}
{{- $hasVariable := regexMatch "\"REDLOCK_PROXY_(AUTH__|USERS)" $env -}}
{{- $hasUpstream := or $config.upstream (contains "\"REDLOCK_PROXY_UPSTREAM\"" $env) -}}
{{- $usesUpstream := and .Values.auth.byUpstream $hasUpstream -}}
{{- if not (or $auth.password $auth.password_file $auth.allow_anonymous $config.users $hasVariable $usesUpstream) -}}
  {{- fail "without a password, the proxy refuses other pods: set auth.secretName, config.users or config.auth.allow_anonymous, or auth.byUpstream=true if config.upstream requires a password" -}}
{{- end -}}
{{- toYaml $config -}}
{{- end }}

{{/* The names of the Secrets that the proxy mounts, each once, as a JSON array. */}}
{{- define "redlock-proxy.secrets" -}}
{{- $primaries := ternary .Values.dragonfly.auth.secretName "" .Values.dragonfly.enabled -}}
{{- concat (list .Values.auth.secretName .Values.tls.secretName $primaries) (.Values.secrets | default list) | compact | uniq | toJson -}}
{{- end }}

{{- define "redlock-proxy.serviceAccountName" -}}
{{- .Values.serviceAccount.name | default (ternary (include "redlock-proxy.name" .) "" .Values.serviceAccount.create) -}}
{{- end }}

{{/* What the pods of both components have. The argument is a list of the root context, the component's values, and its
anti-affinity, whose terms precede the user's. */}}
{{- define "redlock-proxy.pod" -}}
{{- $root := first . -}}
{{- $values := index . 1 -}}
{{- $affinity := deepCopy $values.affinity -}}
{{- $apart := $affinity.podAntiAffinity | default dict -}}
{{- range $kind, $term := last . -}}
  {{- $_ := set $apart $kind (prepend (get $apart $kind | default list) $term) -}}
{{- end -}}
# Kubernetes would set REDLOCK_PROXY_PORT and others for the Services, which look like settings.
enableServiceLinks: false
automountServiceAccountToken: false
imagePullSecrets: {{ toJson $root.Values.imagePullSecrets }}
nodeSelector: {{ toJson $values.nodeSelector }}
tolerations: {{ toJson $values.tolerations }}
affinity: {{ toJson (set $affinity "podAntiAffinity" $apart) }}
securityContext: {{ toJson $values.podSecurityContext }}
{{- with $values.topologySpreadConstraints }}
topologySpreadConstraints: {{ toJson . }}
{{- end }}
{{- with $values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- with include "redlock-proxy.serviceAccountName" $root }}
serviceAccountName: {{ quote . }}
{{- end }}
{{- end }}

{{- define "redlock-proxy.budget" -}}
maxUnavailable: 1
{{- if semverCompare ">=1.27-0" .Capabilities.KubeVersion.Version }}
# Otherwise a set without a quorum would block every drain.
unhealthyPodEvictionPolicy: AlwaysAllow
{{- end }}
{{- end }}

{{/* As whom the script `cli` connects, as JSON: an entry like those of `users`, preferably with every right. */}}
{{- define "redlock-proxy.cliUser" -}}
{{- $config := include "redlock-proxy.config" . | fromYaml -}}
{{- $user := first ($config.users | default list) | default dict -}}
{{- range reverse ($config.users | default list) -}}
  {{- if .admin -}}{{- $user = . -}}{{- end -}}
{{- end -}}
{{- pick ($config.auth | default dict) "password" "password_file" | default $user | toJson -}}
{{- end }}

{{- define "redlock-proxy.shellQuote" -}}
'{{ toString . | replace "'" "'\\''" }}'
{{- end }}

{{/* The number of bytes in a Kubernetes quantity, or in a size as Dragonfly writes it, in lower case. */}}
{{- define "redlock-proxy.bytes" -}}
{{- $unit := regexFind "[A-Za-z]+$" (toString .) -}}
{{- $units := dict "" 1 "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 0x400 "Mi" 0x100000 "Gi" 0x40000000 "Ti" 0x10000000000 "mb" 0x100000 "gb" 0x40000000 -}}
{{- mulf (trimSuffix $unit (toString .)) (get $units $unit) | int64 -}}
{{- end }}
