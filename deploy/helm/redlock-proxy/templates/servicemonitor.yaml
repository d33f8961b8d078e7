{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "redlock-proxy.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- merge (include "redlock-proxy.labels" . | fromYaml) .Values.serviceMonitor.labels | toYaml | nindent 4 }}
spec:
  # Names the job `redlock-proxy`, as the alert rules expect.
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels: {{ include "redlock-proxy.selector" (list . "admin") }}
  endpoints:
    - {port: admin, path: /metrics, interval: {{ .Values.serviceMonitor.interval | quote }}}
{{- end }}
