# A new volume for the first node, and a pod in which `hraft restore` can write to it: see docs/operate/kubernetes.md.
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: "data-${name}-0"
  namespace: "${namespace}"
  labels:
    app.kubernetes.io/name: hraft
    app.kubernetes.io/instance: "${name}"
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: "${size}"}
---
apiVersion: v1
kind: Pod
metadata:
  name: "${name}-restore"
  namespace: "${namespace}"
spec:
  # As process 1, sleep ignores SIGTERM.
  terminationGracePeriodSeconds: 1
  automountServiceAccountToken: false
  enableServiceLinks: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 10001
    runAsGroup: 10001
    fsGroup: 10001
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: hraft
      image: "${image}"
      command: [sleep, infinity]
      resources:
        requests: {cpu: 500m, memory: "${memory_mib}Mi"}
        limits: {memory: "${memory_mib}Mi"}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: data, mountPath: /data}
        - {name: tmp, mountPath: /tmp}
  volumes:
    - name: data
      persistentVolumeClaim: {claimName: "data-${name}-0"}
    - name: tmp
      emptyDir: {}
