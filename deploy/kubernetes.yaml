# Three nodes. Replace the image, then: kubectl apply -f deploy/kubernetes.yaml
# After a later change, also run deploy/kubernetes-update.sh.
apiVersion: v1
kind: Service
metadata:
  name: raft
  labels: {app: raft}
spec:
  clusterIP: None
  # Otherwise DNS lists only ready pods, but nodes must find each other to become ready.
  publishNotReadyAddresses: true
  selector: {app: raft}
  ports:
    - {name: raft, port: 7000}
    - {name: http, port: 8080}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: raft
spec:
  # A pod that is not ready counts as unavailable. The budget limits evictions, as by
  # kubectl drain. It limits neither kubectl delete nor the rolling updates of Kubernetes.
  maxUnavailable: 1
  selector:
    matchLabels: {app: raft}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: raft
spec:
  serviceName: raft
  replicas: 3
  # OrderedReady creates a pod only when the previous one is ready. But no node is ready
  # alone, neither at the first start nor after an outage.
  podManagementPolicy: Parallel
  # With Parallel, RollingUpdate deletes raft-2 even if raft-0 is down. With OnDelete, the
  # controller deletes no pod, and creates a missing one from the newest template.
  # null removes the default that the API server has added under RollingUpdate, and refuses here.
  updateStrategy: {type: OnDelete, rollingUpdate: null}
  selector:
    matchLabels: {app: raft}
  template:
    metadata:
      labels: {app: raft}
    spec:
      # --grace of totora run, and 30 s for the node. SIGKILL follows.
      terminationGracePeriodSeconds: 90
      securityContext: {runAsNonRoot: true, runAsUser: 1000, fsGroup: 1000}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: raft}}}
      containers:
        - name: raft
          image: your/totora         # built from deploy/Dockerfile, or your own service
          # For your own service: [run, "shop.state:service", <the same options>, --supervised,
          #   --probe, "http://127.0.0.1:8000/healthz", --, gunicorn, shop.wsgi,
          #   -w, "4", -b, "0.0.0.0:8000"]
          args: [serve, --discover, "raft:7000", --expect, "3", --data, /data/raft, --http, "0.0.0.0:8080", --insecure-plaintext]
          ports:
            - {name: raft, containerPort: 7000}
            - {name: http, containerPort: 8080}
          # /readyz includes the result of --probe, so the web server needs no probe here.
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            # CoreDNS may lead to the former pod for 30 s. minReadySeconds would not help,
            # because the budget looks only at readiness.
            initialDelaySeconds: 30
            periodSeconds: 5
            timeoutSeconds: 3
          # A failure restarts the container, so this must not depend on the other nodes.
          livenessProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          resources:
            requests: {cpu: 250m, memory: 256Mi}
          volumeMounts:
            - {name: data, mountPath: /data}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
