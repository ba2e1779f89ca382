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
# The rollout records here that the cluster has been founded, so Helm must not own any data.
apiVersion: v1
kind: ConfigMap
metadata: { name: balsa-founded }
---
# For the hooks.
apiVersion: v1
kind: Secret
metadata: { name: balsa-files }
data: {{ toJson $folder.files }}
---
# For `--set folder=installed`. It only lists the code, because the size of a release is limited.
apiVersion: v1
kind: Secret
metadata: { name: balsa-folder }
data: { folder: {{ set (omit $folder "code") "code" (keys $folder.code | sortAlpha) | toJson | b64enc | quote }} }
---
# For the nodes. A setting may be a secret too, such as a proxy's password.
apiVersion: v1
kind: Secret
metadata: { name: balsa-revision-{{ $folder.revision }} }
data:
  {{- toYaml $folder.files | nindent 2 }}
  {{- range $name, $value := $folder.variables }}
  {{ quote $name }}: {{ b64enc $value | quote }}
  {{- end }}
  {{- range $path, $content := $folder.code }}
  {{ sha256sum $path | quote }}: {{ quote $content }}
  {{- end }}
{{- /* A node that the rollout has not reached must be able to restart with what it has now. */}}
{{- $earlier := dict }}
{{- range $folder.nodes }}
{{- $pod := lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" .name (int .id)) }}
{{- $name := printf "balsa-revision-%s" (dig "metadata" "annotations" "balsa/revision" $folder.revision $pod) }}
{{- with (lookup "v1" "Secret" $.Release.Namespace $name).data }}
{{- $_ := set $earlier $name . }}
{{- end }}
{{- end }}
{{- range $name, $data := omit $earlier (printf "balsa-revision-%s" $folder.revision) }}
---
apiVersion: v1
kind: Secret
metadata: { name: {{ $name }} }
data: {{ toJson $data }}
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
