{{- /* Its account is no hook, so that the rollout continues if Helm stops waiting. */}}
{{- $folder := include "balsa.folder" . | fromJson }}
{{- include "balsa.account" (dict "name" "balsa-rollout" "folder" $folder "annotations" dict "accountAnnotations" dict) }}
---
{{ include "balsa.hook" (dict "root" . "name" "balsa-rollout" "when" "post"
  "args" (list "pod" "roll" "--patience-seconds" (toString (int .Values.patienceSeconds)))
  "mounts" (dict "folder" "/etc/balsa")) }}
      volumes:
        - name: folder
          projected:
            defaultMode: 0440
            sources:
              {{- include "balsa.sources" (dict "files" "balsa-files" "certificates" (printf "balsa-node-%d" (int (first $folder.nodes).id))) | nindent 14 }}
