# Three nodes. Replace the image, then: kubectl apply -f deploy/kubernetes.yaml
apiVersion: v1
kind: Service
metadata:
  name: raft
  labels: {app: raft}
spec:
  clusterIP: None
  publishNotReadyAddresses: true     # nodes must find each other before they are ready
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
  maxUnavailable: 1                  # a majority keeps running while hosts are drained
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
  podManagementPolicy: Parallel
  minReadySeconds: 40                # names may lead to the former pod for 30 s
  selector:
    matchLabels: {app: raft}
  template:
    metadata:
      labels: {app: raft}
    spec:
      terminationGracePeriodSeconds: 90  # --grace of totora run, and 30 s for the node
      securityContext: {runAsNonRoot: true, runAsUser: 1000, fsGroup: 1000}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: raft}}}
      containers:
        - name: raft
          image: your/totora         # built from deploy/Dockerfile, or your own service
          # For your own service: [run, "shop.state:service", <the same options>, --, gunicorn, shop.wsgi]
          args: [serve, --discover, "raft:7000", --expect, "3", --data, /data/raft, --http, "0.0.0.0:8080", --insecure-plaintext]
          ports:
            - {name: raft, containerPort: 7000}
            - {name: http, containerPort: 8080}
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 5
            timeoutSeconds: 3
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
