# In place of raycluster.yaml: GPU workers that start when a run asks for them. README.md one folder up says how.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: dsgd-runs
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 50Gi}
---
apiVersion: ray.io/v1
kind: RayCluster
metadata:
  name: dsgd
spec:
  rayVersion: "2.60.0"
  authOptions: {mode: token, secretName: dsgd-ray-token}
  enableInTreeAutoscaling: true
  headGroupSpec:
    rayStartParams: {num-cpus: "0", num-gpus: "0"}  # replicas train on the workers
    template:
      spec:
        automountServiceAccountToken: true  # the autoscaler beside the head asks Kubernetes for workers
        securityContext: &user
          runAsNonRoot: true
          runAsUser: 10001
          runAsGroup: 10001
          fsGroup: 10001
          seccompProfile: {type: RuntimeDefault}
        containers:
          - name: ray-head
            image: &image dsgd:0.4.0-cuda
            securityContext: &container
              allowPrivilegeEscalation: false
              capabilities: {drop: [ALL]}
            # An operator that does not know authOptions drops them without a word, so that the pods ask for the token themselves.
            env: &env
              - &mode {name: RAY_AUTH_MODE, value: token}
              - &token
                name: RAY_AUTH_TOKEN
                valueFrom: {secretKeyRef: {name: dsgd-ray-token, key: auth_token}}
              - &quiet {name: RAY_USAGE_STATS_ENABLED, value: "0"}
              # The image shows all GPUs of the node, also to a pod that has asked for none.
              - {name: NVIDIA_VISIBLE_DEVICES, value: void}
            resources:
              requests: {cpu: "1", memory: 16Gi}
              limits: {cpu: "2", memory: 16Gi}
            volumeMounts:
              - {name: runs, mountPath: /srv/dsgd/runs}
        volumes:
          - name: runs
            persistentVolumeClaim: {claimName: dsgd-runs}
  autoscalerOptions: {idleTimeoutSeconds: 300, env: *env, securityContext: *container}
  workerGroupSpecs:
    - groupName: gpus
      replicas: 0
      minReplicas: 0
      maxReplicas: 2
      rayStartParams: {}
      template:
        spec:
          automountServiceAccountToken: false
          securityContext: *user
          tolerations:
            - {key: nvidia.com/gpu, operator: Exists, effect: NoSchedule}
          containers:
            - name: ray-worker
              image: *image
              securityContext: *container
              env: [*mode, *token, *quiet]
              # A pod takes all GPUs of a node, so that NCCL can use NVLink between them.
              resources:
                requests: {cpu: "16", memory: 64Gi, nvidia.com/gpu: "8"}
                limits: {cpu: "16", memory: 64Gi, nvidia.com/gpu: "8"}
