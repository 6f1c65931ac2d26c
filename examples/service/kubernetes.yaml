# kubectl create secret generic quorate --from-literal=secret="$(openssl rand -base64 32)"
# kubectl apply -f kubernetes.yaml
apiVersion: v1
kind: Service
metadata: { name: nodes }
spec:
  # This headless service gives each pod a stable DNS name, such as visits-0.nodes. Nodes must be able to resolve each
  # other before they are ready.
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
  # The initial members wait for each other, so the first pod would never become ready if they started one by one.
  podManagementPolicy: Parallel
  # A rolling update of parallel pods may stop one while another is down. docs/operations/deployment.md has the loop
  # that replaces them instead. The null removes the default from a StatefulSet that exists already.
  updateStrategy: { type: OnDelete, rollingUpdate: null }
  selector: { matchLabels: { app: visits } }
  template:
    metadata: { labels: { app: visits } }
    spec:
      terminationGracePeriodSeconds: 60
      securityContext: { runAsUser: 1000, runAsNonRoot: true, fsGroup: 1000 }
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          # DoNotSchedule guarantees the spread, but schedules nothing on hosts without a zone.
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: { matchLabels: { app: visits } }
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector: { matchLabels: { app: visits } }
      containers:
        - name: visits
          # Give each release its own tag. An untagged image is pulled at every start, even if the host has it.
          image: visits:1
          ports: [{ containerPort: 7000 }, { containerPort: 8080 }]
          env:
            - { name: QUORATE_ID, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: QUORATE_ADVERTISE, value: $(QUORATE_ID).nodes:7000 }
            - {
                name: QUORATE_BOOTSTRAP,
                value: "visits-0=visits-0.nodes:7000,visits-1=visits-1.nodes:7000,visits-2=visits-2.nodes:7000",
              }
            # Further pods join through these. DNS may need a while to learn their names.
            - { name: QUORATE_SEEDS, value: "visits-0.nodes:7000,visits-1.nodes:7000,visits-2.nodes:7000" }
            - { name: QUORATE_OPEN_TIMEOUT_MS, value: "120000" }
            # A MapReduce task is then stopped at about 1 GiB, before the container would be killed with its node.
            - { name: QUORATE_WORKERS, value: "1" }
            - { name: QUORATE_TASK_HEAP, value: 256M }
            # Kubernetes 1.35 and later copy this label from the host to the pod. Without it, the node has no zone.
            - name: QUORATE_ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            - { name: QUORATE_LISTEN, value: "0.0.0.0:7000" }
            - { name: QUORATE_DATA, value: /data/node }
            - { name: PORT, value: "8080" }
            - { name: QUORATE_SECRET, valueFrom: { secretKeyRef: { name: quorate, key: secret } } }
            # After the first start, enter the id that `quorate status` prints.
            - { name: QUORATE_CLUSTER_ID, value: "" }
          # Do not probe /quorate/ready for liveness: a node without a quorum is not ready, but a restart won't help it.
          livenessProbe: { httpGet: { path: /quorate/live, port: 8080 }, failureThreshold: 6 }
          # Allow an hour, because the first start of a new release may have to copy the data.
          startupProbe: { httpGet: { path: /quorate/live, port: 8080 }, failureThreshold: 360 }
          readinessProbe: { httpGet: { path: /quorate/ready, port: 8080 }, periodSeconds: 2 }
          resources:
            requests: { cpu: 500m, memory: 1Gi }
            # Exceeding this limit kills every process of the container. The task limits above fit into it.
            limits: { memory: 2Gi }
          volumeMounts: [{ name: data, mountPath: /data }]
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOncePod]
        resources: { requests: { storage: 10Gi } }
