{{/* The content of helm.json, which src/deploy/kubernetes/chart-file.ts writes. */}}
{{- define "balsa.folder" -}}
{{- $folder := fromJson .Values.folder -}}
{{- if eq .Values.folder "installed" -}}
{{- $kept := lookup "v1" "Secret" .Release.Namespace "balsa-folder" -}}
{{- if not $kept -}}
{{- fail "the namespace has no installed folder: pass --set-file folder=production/helm.json" -}}
{{- end -}}
{{- $folder = $kept.data.folder | b64dec | fromJson -}}
{{- $revision := lookup "v1" "Secret" .Release.Namespace (printf "balsa-revision-%s" $folder.revision) -}}
{{- $code := dict -}}
{{- range $folder.code -}}
{{- $_ := set $code . (index $revision.data (sha256sum .)) -}}
{{- end -}}
{{- $_ := set $folder "code" $code -}}
{{- end -}}
{{- if not $folder.nodes -}}
{{- fail "run balsa init --kubernetes NAMESPACE, and pass its folder: --set-file folder=production/helm.json" -}}
{{- end -}}
{{- if ne $folder.namespace .Release.Namespace -}}
{{- fail (printf "the folder is for another namespace: use --namespace %s" $folder.namespace) -}}
{{- end -}}
{{- toJson $folder -}}
{{- end }}

{{/* Selects the nodes' pods, but not those of the hooks. */}}
{{- define "balsa.nodeLabel" -}}
app.kubernetes.io/name: balsa
{{- end }}

{{/* What all pods have in common. They meet the `restricted` Pod Security Standard. */}}
{{- define "balsa.pod" -}}
securityContext:
  runAsNonRoot: true
  runAsUser: 1000
  runAsGroup: 1000
  fsGroup: 1000
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
priorityClassName: {{ quote .Values.priorityClassName }}
{{- end }}

{{- define "balsa.container" -}}
image: {{ required "set image, such as registry.example.com/balsa:0.5.0" .Values.image | quote }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{/* A Secret's data for one node's certificate. */}}
{{- define "balsa.certificates" -}}
ca.pem: {{ .folder.authority }}
node.pem: {{ .node.cert }}
node.key: {{ .node.key }}
{{- end }}

{{/* Projects the Secrets with the shared files and one node's certificate into a folder. */}}
{{- define "balsa.sources" -}}
- secret: { name: {{ .files }}, optional: {{ .optional | default false }} }
- secret:
    name: {{ .certificates }}
    optional: {{ .optional | default false }}
    items:
      - { key: ca.pem, path: certs/ca.pem }
      - { key: node.pem, path: certs/node-own.pem }
      - { key: node.key, path: certs/node-own.key }
{{- end }}

{{/* A hook's account, which may only look at the nodes' pods, change their StatefulSets and record the founding. */}}
{{- define "balsa.account" -}}
{{- $sets := list }}
{{- $pods := list }}
{{- range .folder.nodes }}
{{- $sets = append $sets .name }}
{{- $pods = append $pods (printf "%s-%d" .name (int .id)) }}
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata: { name: {{ .name }}, annotations: {{ toJson (merge dict .annotations .accountAnnotations) }} }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: { name: {{ .name }}, annotations: {{ toJson .annotations }} }
rules:
  - { apiGroups: [apps], resources: [statefulsets, statefulsets/status], resourceNames: {{ toJson $sets }}, verbs: [get, patch, delete] }
  - { apiGroups: [apps], resources: [controllerrevisions], verbs: [get] }
  - { apiGroups: [""], resources: [pods], resourceNames: {{ toJson $pods }}, verbs: [get, patch] }
  - { apiGroups: [""], resources: [configmaps], resourceNames: [balsa-founded], verbs: [patch] }
  - { apiGroups: [batch], resources: [jobs], resourceNames: [balsa-rollout], verbs: [delete] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: { name: {{ .name }}, annotations: {{ toJson .annotations }} }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ .name }} }
subjects: [{ kind: ServiceAccount, name: {{ .name }}, namespace: {{ quote .folder.namespace }} }]
{{- end }}

{{/* A Job that Helm waits for, and whose log it prints after a failure. The caller appends the volumes. */}}
{{- define "balsa.hook" -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .name }}
  annotations:
    helm.sh/hook: {{ .when }}-install,{{ .when }}-upgrade,{{ .when }}-rollback
    helm.sh/hook-delete-policy: before-hook-creation{{ if eq .when "pre" }},hook-succeeded{{ end }}
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 86400
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels: { app.kubernetes.io/name: balsa-hook }
    spec:
      {{- include "balsa.pod" .root | nindent 6 }}
      serviceAccountName: {{ .name }}
      restartPolicy: Never
      terminationGracePeriodSeconds: 1
      containers:
        - name: balsa
          {{- include "balsa.container" .root | nindent 10 }}
          args: {{ toJson (concat .args (list "--context" "/etc/balsa")) }}
          resources: { requests: { cpu: 50m, memory: 128Mi } }
          volumeMounts:
            {{- range $name, $path := .mounts }}
            - { name: {{ $name }}, mountPath: {{ $path }}, readOnly: true }
            {{- end }}
{{- end }}
