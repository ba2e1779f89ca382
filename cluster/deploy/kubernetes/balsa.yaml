# Three Balsa nodes. README.md beside this file installs them. Needs Kubernetes 1.28 or later.

# Names of the pods, by which the nodes find each other. Their IP addresses change at each restart.
apiVersion: v1
kind: Service
metadata:
  name: balsa-peers
spec:
  clusterIP: None
  # Nodes become ready when they have found each other, so they need their names before.
  publishNotReadyAddresses: true
  selector: { app: balsa }
  ports:
    - { name: balsa, port: 4001 }
---
# The address for clients, which need no other: any node relays their calls. Only ready nodes are behind it.
apiVersion: v1
kind: Service
metadata:
  name: balsa
spec:
  selector: { app: balsa }
  ports:
    - { name: balsa, port: 4001 }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: balsa
spec:
  replicas: 3
  serviceName: balsa-peers
  selector: { matchLabels: { app: balsa } }
  # A cluster forms when all its nodes run. OrderedReady would wait for the first one forever.
  podManagementPolicy: Parallel
  # RollingUpdate starts with the last pod even if another one is down, and ignores disruption budgets. Then the majority is gone.
  updateStrategy: { type: OnDelete }
  # The pods are balsa-1, balsa-2 and balsa-3, like the ids of the nodes.
  ordinals: { start: 1 }
  template:
    metadata:
      labels: { app: balsa }
    spec:
      # The node hands over its work within ten seconds after preStop.
      terminationGracePeriodSeconds: 30
      securityContext:
        { runAsNonRoot: true, runAsUser: 1000, fsGroup: 1000, fsGroupChangePolicy: OnRootMismatch }
      # One machine must not take two nodes with it. Remove this to try Balsa on a single machine.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: { matchLabels: { app: balsa } }
      containers:
        - name: balsa
          image: balsa:0.1.0
          ports:
            - { name: balsa, containerPort: 4001 }
          env:
            - name: BALSA_ID
              valueFrom:
                { fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" } }
            - { name: BALSA_LISTEN, value: "0.0.0.0:4001" }
            # Names, never IP addresses: a node looks them up at each connection.
            - name: BALSA_PEERS
              value: 1=balsa-1.balsa-peers:4001,2=balsa-2.balsa-peers:4001,3=balsa-3.balsa-peers:4001
            - { name: BALSA_TLS_CA, value: /tls/ca.pem }
            - { name: BALSA_TLS_CERT, value: /tls/node-$(BALSA_ID).pem }
            - { name: BALSA_TLS_KEY, value: /tls/node-$(BALSA_ID).key }
            # For `kubectl exec balsa-1 -- balsa status`. The service has no address while no node is ready.
            - name: BALSA_ENDPOINTS
              value: balsa-1.balsa-peers:4001,balsa-2.balsa-peers:4001,balsa-3.balsa-peers:4001
          # Ten minutes for a start that has to replay much of the log.
          startupProbe:
            {
              httpGet: { path: /livez, port: balsa, scheme: HTTPS },
              periodSeconds: 10,
              failureThreshold: 60,
            }
          livenessProbe:
            { httpGet: { path: /livez, port: balsa, scheme: HTTPS }, timeoutSeconds: 5 }
          # Fails until the node has caught up. Not for liveness: a restart does not help a node that waits for others.
          readinessProbe:
            { httpGet: { path: /readyz, port: balsa, scheme: HTTPS }, timeoutSeconds: 5 }
          # Services need a moment to forget the pod. Until then it still answers.
          lifecycle: { preStop: { exec: { command: [sleep, "2"] } } }
          # No memory limit: at a limit Kubernetes kills the whole node, not only the query that needs too much.
          resources: { requests: { cpu: 500m, memory: 1Gi } }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: tls, mountPath: /tls, readOnly: true }
      volumes:
        - name: tls
          secret: { secretName: balsa-tls }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 10Gi } }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: balsa
spec:
  # The majority as a number. maxUnavailable is computed anew while pods go, and can allow one too many.
  minAvailable: 2
  selector: { matchLabels: { app: balsa } }
---
# Only nodes and labelled pods can reach the port. Has no effect if the cluster's network plugin does not support policies.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: balsa
spec:
  podSelector: { matchLabels: { app: balsa } }
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector: { matchLabels: { app: balsa } }
        - podSelector: { matchLabels: { balsa-client: "true" } }
      ports:
        - { port: 4001 }
