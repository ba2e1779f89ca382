{{- $folder := include "balsa.folder" . | fromJson }}
{{- $revision := printf "balsa-revision-%s" $folder.revision }}
{{- range $node := $folder.nodes }}
{{- $id := int $node.id }}
{{- /* Helm forgets what a failed upgrade has created, so a removed node is deleted by this label. */}}
{{- $own := printf "balsa/node: '%d'" $id }}
---
# The node's address. Unlike a pod's own name, it still resolves while the pod is being replaced.
apiVersion: v1
kind: Service
metadata:
  name: {{ quote $node.name }}
  labels: { {{ include "balsa.nodeLabel" $ }}, {{ $own }} }
spec:
  # A node becomes ready only after it has reached the others.
  publishNotReadyAddresses: true
  selector: { statefulset.kubernetes.io/pod-name: {{ $node.name }}-{{ $id }} }
  ports: [{ name: balsa, port: 4001 }]
---
apiVersion: v1
kind: Secret
metadata: { name: balsa-node-{{ $id }}, labels: { {{ $own }} } }
data:
  {{- include "balsa.certificates" (dict "folder" $folder "node" $node) | nindent 2 }}
---
# The rollout sets `replicas`, so Helm must not own that field.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ quote $node.name }}
  labels: { {{ include "balsa.nodeLabel" $ }}, {{ $own }} }
  # The admission policy lets the template change only together with this.
  annotations: { balsa/values: {{ list $.Chart.Version $.Values | toJson | sha256sum | quote }} }
spec:
  serviceName: {{ quote $node.name }}
  # Ids are never reused, so a new node never gets the volume of an earlier one.
  ordinals: { start: {{ $id }} }
  # This lets a rollout replace a pod that is not ready.
  podManagementPolicy: Parallel
  # The pod keeps its template until the rollout lowers this.
  updateStrategy: { type: RollingUpdate, rollingUpdate: { partition: 1 } }
  selector:
    matchLabels: { {{ include "balsa.nodeLabel" $ }}, balsa/machine: {{ quote $node.name }} }
  template:
    metadata:
      labels: { {{ include "balsa.nodeLabel" $ }}, balsa/machine: {{ quote $node.name }} }
      annotations:
        # New settings need a restart. New certificates and peers do not, and keep the revision.
        balsa/revision: {{ quote $folder.revision }}
        kubectl.kubernetes.io/default-container: balsa
        {{- range $name, $value := $.Values.podAnnotations }}
        {{ quote $name }}: {{ quote $value }}
        {{- end }}
    spec:
      {{- include "balsa.pod" $ | nindent 6 }}
      serviceAccountName: balsa
      automountServiceAccountToken: false
      {{- if $.Values.spread }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: { matchLabels: { {{ include "balsa.nodeLabel" $ }} } }
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector: { matchLabels: { {{ include "balsa.nodeLabel" $ }} } }
      {{- end }}
      initContainers:
        - name: prepare
          {{- include "balsa.container" $ | nindent 10 }}
          args: {{ toJson (concat (list "pod" "prepare" "--volume" "/data" "--context" "/etc/balsa") $.Values.rebuildFlags) }}
          resources: {{ toJson $.Values.resources }}
          volumeMounts: &mounts
            - { name: data, mountPath: /data }
            - { name: folder, mountPath: /etc/balsa, readOnly: true }
            - { name: scratch, mountPath: /tmp }
      containers:
        - name: balsa
          {{- include "balsa.container" $ | nindent 10 }}
          args: [serve, --id, "{{ $id }}", --dir, /data/node, --listen, "0.0.0.0:4001"]
          env:
            {{- range $name, $_ := $folder.variables }}
            - name: {{ quote $name }}
              valueFrom: { secretKeyRef: { name: {{ $revision }}, key: {{ quote $name }} } }
            {{- end }}
          ports: [{ name: balsa, containerPort: 4001 }]
          resources: {{ toJson $.Values.resources }}
          volumeMounts: *mounts
          # A node may have to apply a large part of its log when it starts.
          startupProbe:
            httpGet: { path: /livez, port: balsa, scheme: HTTPS }
            periodSeconds: 1
            timeoutSeconds: 5
            failureThreshold: 1800
          livenessProbe:
            httpGet: { path: /livez, port: balsa, scheme: HTTPS }
            timeoutSeconds: 5
          # This fails until the node has caught up, which a restart would not hasten.
          readinessProbe:
            httpGet: { path: /readyz, port: balsa, scheme: HTTPS }
            periodSeconds: 2
            timeoutSeconds: 5
          # Services take a moment to stop routing to the pod, so it keeps serving until then.
          lifecycle: { preStop: { exec: { command: [sleep, "2"] } } }
      volumes:
        - { name: scratch, emptyDir: {} }
        - name: folder
          projected:
            defaultMode: 0440
            sources:
              {{- include "balsa.sources" (dict "files" $revision "certificates" (printf "balsa-node-%d" $id)) | nindent 14 }}
              - configMap: { name: balsa-founded, optional: true }
              {{- range $path, $_ := $folder.code }}
              - secret: { name: {{ $revision }}, items: [{ key: {{ sha256sum $path | quote }}, path: {{ quote $path }} }] }
              {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: { name: data, labels: { {{ $own }} } }
      spec:
        accessModes: [ReadWriteOnce]
        volumeMode: Filesystem
        resources: { requests: { storage: {{ quote $.Values.storage.size }} } }
        {{- with $.Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
{{- end }}
