{{- $folder := include "balsa.folder" . | fromJson }}
{{- if .Values.prometheus.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: { name: balsa, labels: {{ toJson .Values.prometheus.labels }} }
spec:
  {{- .Files.Get "alerts.yml" | nindent 2 }}
{{- end }}
{{- with .Values.prometheus.tokenSecret }}
---
apiVersion: v1
kind: ConfigMap
metadata: { name: balsa-ca }
data:
  ca.pem: {{ b64dec $folder.authority | quote }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: { name: balsa, labels: {{ toJson $.Values.prometheus.labels }} }
spec:
  selector: { matchLabels: { {{ include "balsa.nodeLabel" $ }} } }
  # The rules expect the job to be named balsa.
  jobLabel: app.kubernetes.io/name
  podMetricsEndpoints:
    - port: balsa
      scheme: https
      tlsConfig:
        serverName: balsa.{{ $folder.namespace }}.svc
        ca: { configMap: { name: balsa-ca, key: ca.pem } }
      authorization: { credentials: { name: {{ quote . }}, key: token } }
      relabelings: [{ sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance }]
{{- end }}
