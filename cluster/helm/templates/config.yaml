# The configuration of each node, under the name of its pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "tidemill.labels" . | nindent 4 }}
data:
  {{- $name := .Release.Name }}
  {{- $service := printf "%s.%s.svc" $name .Release.Namespace }}
  {{- $hosts := concat (list $name (printf "%s.%s" $name .Release.Namespace) $service) .Values.hosts }}
  {{- /* TOML allows each section only once, so the keys that `config` has for a section below move into it. */}}
  {{- $rest := .Values.config | default "" }}
  {{- $further := dict }}
  {{- range $section := list "tls" "secrets" "access" "listen" "cluster" }}
  {{- $pattern := printf `(?m)^[ \t]*\[%s\].*((\n[ \t\r]*([^\[\s].*)?$)*)` $section }}
  {{- $_ := set $further $section (regexReplaceAll $pattern (regexFind $pattern $rest) "${1}" | trim) }}
  {{- $rest = regexSplit $pattern $rest 2 | join "" }}
  {{- end }}
  {{- range $index, $id := .Values.nodeIds }}
  {{ $name }}-{{ add1 $index }}.toml: |
    cluster_name = {{ $.Values.clusterName | default $name | quote }}
    node_id = {{ int64 $id }}
    data_dir = "/var/lib/tidemill"
    {{- with $.Values.partitions }}
    partitions = {{ . }}
    {{- end }}

    [tls]
    ca = "/etc/tidemill/secret/ca.pem"
    certificate = "/etc/tidemill/secret/node-{{ int64 $id }}.pem"
    # TIDEMILL_TLS_KEY overrides this path, except in pods of an older chart.
    key = "/etc/tidemill/secret/node-{{ int64 $id }}-key.pem"
    {{- with $further.tls }}{{ nindent 4 . }}{{ end }}

    [secrets]
    key_file = "/etc/tidemill/secret/secrets.key"
    {{- with $further.secrets }}{{ nindent 4 . }}{{ end }}

    [access]
    first_admin_token_file = "/etc/tidemill/secret/first-admin-token"
    {{- with $further.access }}{{ nindent 4 . }}{{ end }}

    [listen]
    grpc = "0.0.0.0:7450"
    http = "0.0.0.0:7480"
    peer = "0.0.0.0:7470"
    http_hosts = {{ join "," $hosts | quote }}
    {{- with $further.listen }}{{ nindent 4 . }}{{ end }}

    [cluster]
    bootstrap = [
      {{- range $index, $id := $.Values.nodeIds }}
      {{- $host := printf "%s-%d.%s-nodes.%s.svc" $name (add1 $index) $name $.Release.Namespace }}
      { id = {{ int64 $id }}, peer = "{{ $host }}:7470", grpc = "{{ $host }}:7450", http = "{{ $host }}:7480" },
      {{- end }}
    ]
    {{- with $further.cluster }}{{ nindent 4 . }}{{ end }}
    {{- with $rest }}

    {{- . | nindent 4 }}
    {{- end }}
  {{- end }}
