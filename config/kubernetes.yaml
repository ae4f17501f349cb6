# A three-node cluster in Kubernetes. Push the Dockerfile's image to your registry and set its name below. Then:
#
#     python gossipd.py secret > cluster.secret
#     kubectl create secret generic gossipd --from-file=cluster.secret
#     kubectl apply -f config/kubernetes.yaml
#     kubectl exec gossipd-0 -- python gossipd.py call members
#
# Service discovery, including Prometheus targets, is served at http://gossipd:5101/sd.
apiVersion: v1
kind: Service
metadata:
  name: gossipd
spec:
  clusterIP: None
  # A node becomes ready only after it has found a peer, so pods must be resolvable before they are ready.
  publishNotReadyAddresses: true
  selector: {app: gossipd}
  ports:
    - {name: gossip, port: 5001}
    - {name: http, port: 5101}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: gossipd
spec:
  serviceName: gossipd
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: gossipd}
  template:
    metadata:
      labels: {app: gossipd}
    spec:
      automountServiceAccountToken: false
      # Must exceed node.shutdown_s (default 5 s).
      terminationGracePeriodSeconds: 15
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: gossipd
          image: gossipd
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
          args:
            - --name=$(POD)
            - --join=gossipd:5001
            - --secret=/etc/gossipd/cluster.secret
            # The kubelet's probes come from outside the pod. Anything in the cluster can read the member list here.
            # [::] accepts both IPv4 and IPv6.
            - --set=http.listen=[::]:5101
          ports:
            - {name: gossip, containerPort: 5001}
            - {name: http, containerPort: 5101}
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            timeoutSeconds: 3
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            timeoutSeconds: 3
            periodSeconds: 5
          resources:
            requests: {cpu: 10m, memory: 64Mi}
            limits: {memory: 256Mi}
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secret, mountPath: /etc/gossipd, readOnly: true}
      volumes:
        - name: secret
          secret: {secretName: gossipd, defaultMode: 0400}
  # The persisted key preserves a node's identity when its address changes.
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 100Mi}
