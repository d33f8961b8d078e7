{{- if .Values.dragonfly.enabled }}
{{- $name := include "redlock-proxy.name" . }}
{{- $selector := include "redlock-proxy.selector" (list . "primary") }}
{{- $apart := dict "topologyKey" .Values.dragonfly.topologyKey "labelSelector" (dict "matchLabels" (fromJson $selector)) }}
{{- $antiAffinity := dict "requiredDuringSchedulingIgnoredDuringExecution" $apart }}
{{- if eq .Values.dragonfly.antiAffinity "preferred" }}
  {{- $antiAffinity = dict "preferredDuringSchedulingIgnoredDuringExecution" (dict "weight" 100 "podAffinityTerm" $apart) }}
{{- end }}
{{- /* `helm upgrade --reuse-values` omits the values that an earlier chart lacked. */}}
{{- $persistence := .Values.dragonfly.persistence | default dict }}
{{- $pod := deepCopy .Values.dragonfly }}
{{- $mounts := .Values.dragonfly.extraVolumeMounts }}
{{- if $persistence.enabled }}
  {{- $mounts = prepend ($mounts | default list) (dict "name" "data" "mountPath" "/data") }}
  {{- with ($pod.podSecurityContext).runAsGroup }}
    {{- $_ := merge $pod.podSecurityContext (dict "fsGroup" .) }}
  {{- end }}
{{- end }}
{{- with ((.Values.dragonfly.resources).limits).memory }}
  {{- $maxmemory := $.Values.dragonfly.maxmemory }}
  {{- if gt (include "redlock-proxy.bytes" (lower $maxmemory) | int64) (include "redlock-proxy.bytes" . | int64) }}
    {{- fail (printf "dragonfly.maxmemory is %s, so all primaries would be killed together at their limit of %v: lower it, or raise dragonfly.resources.limits.memory" $maxmemory .) }}
  {{- end }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}-primary
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "redlock-proxy.labels" . | nindent 4 }}
spec:
  replicas: 3
  serviceName: {{ $name }}-primary
  # No primary of a new set votes until all of them run, so OrderedReady would never start the second one.
  podManagementPolicy: Parallel
  # An update replaces one pod at a time, and waits until that pod is ready.
  updateStrategy: {type: RollingUpdate}
  selector:
    matchLabels: {{ $selector }}
  template:
    metadata:
      labels: {{ merge (fromJson $selector) .Values.dragonfly.podLabels .Values.commonLabels | toJson }}
      {{- with .Values.dragonfly.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- include "redlock-proxy.pod" (list . $pod $antiAffinity) | nindent 6 }}
      {{- with .Values.dragonfly.extraVolumes }}
      volumes: {{ toJson . }}
      {{- end }}
      containers:
        - name: dragonfly
          image: {{ .Values.dragonfly.image | quote }}
          args:
            - dragonfly
            - --logtostderr
            {{- if $persistence.enabled }}
            # One snapshot, written at shutdown, as `trust_disk` needs it.
            - --dir=/data
            - --dbfilename=dump
            {{- else }}
            # No persistence: the proxies copy the locks to a restarted primary from the other two.
            - --dbfilename=
            {{- end }}
            - --proactor_threads=1
            - --maxmemory={{ .Values.dragonfly.maxmemory }}
            # Default seccomp profiles may block io_uring, which also needs locked memory.
            - --force_epoll
            - --primary_port_http_enabled=false
            # Disables the daily update check, which contacts the vendor's server.
            - --version_check=false
          env:
            - name: DFLY_requirepass
              valueFrom:
                secretKeyRef:
                  name: {{ .Values.dragonfly.auth.secretName | quote }}
                  key: {{ .Values.dragonfly.auth.secretKey | quote }}
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
          ports:
            - {name: redis, containerPort: 6379}
          livenessProbe:
            tcpSocket: {port: redis}
            failureThreshold: 6
          # Ready means voting, so that rolling updates and the disruption budget wait for a restarted primary.
          readinessProbe:
            exec:
              command:
                - bash
                - -c
                - | {{- .Files.Get "files/votes.bash" | trim | nindent 18 }}
                - votes
                - {{ $name }}-admin.{{ .Release.Namespace }}.svc
                - {{ include "redlock-proxy.primaryDomain" . }}
            periodSeconds: 2
            timeoutSeconds: 10
            # Outlasts the time that a proxy needs to notice that the previous server has gone.
            successThreshold: 3
          resources: {{ toJson .Values.dragonfly.resources }}
          securityContext: {{ toJson .Values.dragonfly.securityContext }}
          {{- with $mounts }}
          volumeMounts: {{ toJson . }}
          {{- end }}
  {{- if $persistence.enabled }}
  # This field is immutable, so it has no labels that an upgrade would change.
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: {{ $persistence.size | default "1Gi" | quote }}}
        {{- with $persistence.storageClassName }}
        storageClassName: {{ quote . }}
        {{- end }}
  {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-primary
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "redlock-proxy.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # The proxies must reach a primary before it can vote, and so before it is ready.
  publishNotReadyAddresses: true
  selector: {{ $selector }}
  ports:
    - {name: redis, port: 6379, targetPort: redis}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}-primary
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "redlock-proxy.labels" . | nindent 4 }}
spec:
  {{- include "redlock-proxy.budget" . | nindent 2 }}
  selector:
    matchLabels: {{ $selector }}
{{- end }}
