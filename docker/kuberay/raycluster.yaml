# A Ray cluster for KubeRay 1.6 or newer, which must first be given the token: README.md one folder up says how.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: dsgd-runs
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 1Gi}
---
apiVersion: ray.io/v1
kind: RayCluster
metadata:
  name: dsgd
spec:
  rayVersion: "2.60.0"
  authOptions: {mode: token, secretName: dsgd-ray-token}
  headGroupSpec:
    rayStartParams: {num-cpus: "0"}  # replicas train on the workers
    template:
      spec:
        automountServiceAccountToken: false
        securityContext: &user
          runAsNonRoot: true
          runAsUser: 10001
          runAsGroup: 10001
          fsGroup: 10001
          seccompProfile: {type: RuntimeDefault}
        containers:
          - name: ray-head
            image: &image dsgd:0.4.0
            securityContext: &container
              allowPrivilegeEscalation: false
              capabilities: {drop: [ALL]}
            # An operator that does not know authOptions drops them without a word, so that the pods ask for the token themselves.
            env: &env
              - {name: RAY_AUTH_MODE, value: token}
              - name: RAY_AUTH_TOKEN
                valueFrom: {secretKeyRef: {name: dsgd-ray-token, key: auth_token}}
              - {name: RAY_USAGE_STATS_ENABLED, value: "0"}
            resources:
              requests: {cpu: "1", memory: 4Gi}
              limits: {cpu: "2", memory: 4Gi}
            volumeMounts:
              - {name: runs, mountPath: /srv/dsgd/runs}
        volumes:
          - name: runs
            persistentVolumeClaim: {claimName: dsgd-runs}
  workerGroupSpecs:
    - groupName: workers
      replicas: 3
      minReplicas: 3
      maxReplicas: 3
      rayStartParams: {}
      template:
        spec:
          automountServiceAccountToken: false
          securityContext: *user
          containers:
            - name: ray-worker
              image: *image
              securityContext: *container
              env: *env
              resources:
                requests: {cpu: "2", memory: 4Gi}
                limits: {cpu: "2", memory: 4Gi}
