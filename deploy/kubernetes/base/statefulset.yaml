apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: hizo
  labels: {app.kubernetes.io/name: hizo}
spec:
  serviceName: hizo-peers
  replicas: 3 # an odd number; 5 survive the loss of two
  podManagementPolicy: Parallel # start all nodes at once, because a majority is needed to unseal
  updateStrategy: {type: RollingUpdate} # replaces one node at a time, and waits until it is ready
  minReadySeconds: 5
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels: {app.kubernetes.io/name: hizo}
  template:
    metadata:
      labels: {app.kubernetes.io/name: hizo}
    spec:
      serviceAccountName: hizo
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30 # transferring leadership and finishing calls takes up to 10 s
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity: # one node on each machine
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: hizo}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: hizo}
      containers:
        - name: hizod
          image: hizo # set under "images:" in trial or hsm
          args: [server]
          env:
            - name: HIZO_NODE
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: HIZO_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: HIZO_DOMAIN
              value: hizo-peers.$(HIZO_NAMESPACE).svc
            - name: HIZO_FIRST # this node waits to be initialized; see docs/operate/deploy-kubernetes.md
              value: hizo-0
            - name: GOMEMLIMIT # below the memory limit, because this does not count the database's cache and the HSM's library
              value: 800MiB
          ports:
            - {name: clients, containerPort: 7300}
            - {name: peers, containerPort: 7301}
            - {name: observe, containerPort: 7903}
          startupProbe: # gives slow HSMs time
            httpGet: {path: /healthz, port: observe}
            periodSeconds: 2
            failureThreshold: 60
          livenessProbe: # succeeds for a sealed node, because a restart would not unseal it
            httpGet: {path: /healthz, port: observe}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe: # initialized, unsealed, up to date, knows a leader
            httpGet: {path: /readyz, port: observe}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          resources:
            requests: {cpu: 250m, memory: 512Mi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/hizo}
            - {name: run, mountPath: /run/hizo}
            - {name: config, mountPath: /etc/hizo, readOnly: true}
            - name: pins # the container sees only its own PIN
              mountPath: /run/secrets/pin
              subPathExpr: $(HIZO_NODE)
              readOnly: true
            - {name: files, mountPath: /run/secrets/node, readOnly: true}
      volumes:
        - name: run # in memory: the PIN and the join token
          emptyDir: {medium: Memory, sizeLimit: 1Mi}
        - name: config
          configMap: {name: hizo-config}
        - name: pins
          secret: {secretName: hizo-pins, defaultMode: 0440}
        - name: files # other secret files; the entrypoint copies them to /run/hizo
          secret: {secretName: hizo-files, defaultMode: 0440, optional: true}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOncePod]
        resources:
          requests: {storage: 10Gi} # can't be changed later; see docs/concepts/scaling.md
