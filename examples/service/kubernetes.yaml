# kubectl create secret generic quorate --from-literal=secret="$(openssl rand -base64 32)", then kubectl apply -f this.
apiVersion: v1
kind: Service
metadata: { name: nodes }
spec:
  # Gives each pod a name: visits-0.nodes, whatever its address. Nodes look for each other before they are ready.
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: visits }
  ports: [{ name: quorate, port: 7000 }]
---
apiVersion: v1
kind: Service
metadata: { name: visits }
spec:
  selector: { app: visits }
  ports: [{ name: http, port: 80, targetPort: 8080 }]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: visits }
spec:
  maxUnavailable: 1
  selector: { matchLabels: { app: visits } }
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: visits }
spec:
  serviceName: nodes
  replicas: 3
  # The founders wait for each other: started one by one, the first would never be ready. Updates go one by one anyway.
  podManagementPolicy: Parallel
  selector: { matchLabels: { app: visits } }
  template:
    metadata: { labels: { app: visits } }
    spec:
      terminationGracePeriodSeconds: 60
      securityContext: { runAsUser: 1000, runAsNonRoot: true, fsGroup: 1000 }
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector: { matchLabels: { app: visits } }
      containers:
        - name: visits
          # With a tag of its own for each release: one without is fetched at each start, even if the host has it.
          image: visits:1
          ports: [{ containerPort: 7000 }, { containerPort: 8080 }]
          env:
            - { name: NODE_ID, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: ADDRESS, value: $(NODE_ID).nodes:7000 }
            - {
                name: NODES,
                value: "visits-0=visits-0.nodes:7000,visits-1=visits-1.nodes:7000,visits-2=visits-2.nodes:7000",
              }
            - { name: LISTEN, value: "0.0.0.0:7000" }
            - { name: DATA, value: /data/node }
            - { name: PORT, value: "8080" }
            - { name: QUORATE_SECRET, valueFrom: { secretKeyRef: { name: quorate, key: secret } } }
          # Not «ready» for both: a node without a majority waits for the others, and a restart would not help it.
          livenessProbe: { httpGet: { path: /quorate/live, port: 8080 }, failureThreshold: 6 }
          # An hour: the first start of a new release may copy the data.
          startupProbe: { httpGet: { path: /quorate/live, port: 8080 }, failureThreshold: 360 }
          readinessProbe: { httpGet: { path: /quorate/ready, port: 8080 }, periodSeconds: 2 }
          resources:
            requests: { cpu: 500m, memory: 1Gi }
            limits: { memory: 2Gi }
          volumeMounts: [{ name: data, mountPath: /data }]
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOncePod]
        resources: { requests: { storage: 10Gi } }
