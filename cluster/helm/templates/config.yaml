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

    [secrets]
    key_file = "/etc/tidemill/secret/secrets.key"

    [access]
    first_admin_token_file = "/etc/tidemill/secret/first-admin-token"

    [listen]
    grpc = "0.0.0.0:7450"
    http = "0.0.0.0:7480"
    peer = "0.0.0.0:7470"
    http_hosts = {{ join "," $hosts | quote }}

    [cluster]
    bootstrap = [
      {{- range $index, $id := $.Values.nodeIds }}
      {{- $host := printf "%s-%d.%s-nodes.%s.svc" $name (add1 $index) $name $.Release.Namespace }}
      { id = {{ int64 $id }}, peer = "{{ $host }}:7470", grpc = "{{ $host }}:7450", http = "{{ $host }}:7480" },
      {{- end }}
    ]
    {{- with $.Values.config }}

    {{- . | nindent 4 }}
    {{- end }}
  {{- end }}
