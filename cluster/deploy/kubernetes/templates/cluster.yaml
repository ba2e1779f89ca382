{{- $folder := include "balsa.folder" . | fromJson }}
# The address in the apps' URL. It routes only to nodes that are ready.
apiVersion: v1
kind: Service
metadata: { name: balsa }
spec:
  selector: { {{ include "balsa.nodeLabel" . }} }
  ports: [{ name: balsa, port: 4001 }]
---
apiVersion: v1
kind: ServiceAccount
metadata: { name: balsa, annotations: {{ toJson .Values.serviceAccountAnnotations }} }
---
apiVersion: v1
kind: Secret
metadata: { name: balsa-files }
data: {{ toJson $folder.files }}
---
# A setting may be a secret, such as a proxy's password.
apiVersion: v1
kind: Secret
metadata: { name: balsa-variables }
data:
  {{- range $name, $value := $folder.variables }}
  {{ quote $name }}: {{ b64enc $value | quote }}
  {{- end }}
{{- with $folder.code }}
---
apiVersion: v1
kind: Secret
metadata: { name: balsa-code }
data:
  {{- range $path, $content := . }}
  {{ sha256sum $path | quote }}: {{ quote $content }}
  {{- end }}
{{- end }}
{{- if gt (len $folder.nodes) 2 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: balsa }
spec:
  # maxUnavailable is recomputed as pods disappear, and can allow one eviction too many.
  minAvailable: {{ sub (len $folder.nodes) 1 }}
  selector: { matchLabels: { {{ include "balsa.nodeLabel" . }} } }
{{- end }}
{{- with .Values.allowedClients }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: { name: balsa }
spec:
  podSelector: { matchLabels: { {{ include "balsa.nodeLabel" $ }} } }
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: 4001 }]
      from:
        - podSelector:
            matchExpressions: [{ key: app.kubernetes.io/name, operator: In, values: [balsa, balsa-hook] }]
        {{- toYaml . | nindent 8 }}
{{- end }}
