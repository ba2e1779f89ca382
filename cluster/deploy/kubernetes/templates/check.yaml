{{- /* Runs before Helm changes anything, so all that it needs is a hook too. */}}
{{- $folder := include "balsa.folder" . | fromJson }}
{{- $node := first $folder.nodes }}
{{- $annotations := dict
  "helm.sh/hook" "pre-install,pre-upgrade,pre-rollback"
  "helm.sh/hook-weight" "-1"
  "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded,hook-failed" }}
{{- include "balsa.account" (dict "name" "balsa-check" "folder" $folder "annotations" $annotations "accountAnnotations" .Values.serviceAccountAnnotations) }}
---
apiVersion: v1
kind: Secret
metadata: { name: balsa-check, annotations: {{ toJson $annotations }} }
data:
  {{- toYaml $folder.files | nindent 2 }}
  {{- include "balsa.certificates" (dict "folder" $folder "node" $node) | nindent 2 }}
---
{{ include "balsa.hook" (dict "root" . "name" "balsa-check" "when" "pre"
  "args" (list "pod" "check" "--installed" "/installed")
  "mounts" (dict "folder" "/etc/balsa" "installed" "/installed")) }}
      volumes:
        - name: folder
          projected:
            defaultMode: 0440
            sources:
              {{- include "balsa.sources" (dict "files" "balsa-check" "certificates" "balsa-check") | nindent 14 }}
        - name: installed
          projected:
            defaultMode: 0440
            sources:
              {{- include "balsa.sources" (dict "files" "balsa-files" "certificates" (printf "balsa-node-%d" (int $node.id)) "optional" true) | nindent 14 }}
