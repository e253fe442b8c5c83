# In place of rayjob.yaml: `dsgd equivalence` on two nodes with eight GPUs each.
apiVersion: ray.io/v1
kind: RayJob
metadata:
  name: dsgd-equivalence
spec:
  # On a new head --out is empty, and the command continues from --storage.
  entrypoint: >-
    dsgd equivalence /srv/dsgd/config/run.yaml backend=ray backend.address=auto backend.actors=16 backend.device=cuda backend.gpus=1
    --out /srv/dsgd/runs/equivalence --storage s3://bucket/equivalence
  backoffLimit: 10  # each retry gets a new cluster; KubeRay refuses retries with a clusterSelector
  shutdownAfterJobFinishes: true
  rayClusterSpec:
    rayVersion: "2.61.0"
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
              image: &image dsgd:0.8.0-cuda
              securityContext: &container
                allowPrivilegeEscalation: false
                capabilities: {drop: [ALL]}
              # An operator that does not know authOptions drops them silently, so the pods ask for the token themselves.
              env: &env
                - &mode {name: RAY_AUTH_MODE, value: token}
                - &token
                  name: RAY_AUTH_TOKEN
                  valueFrom: {secretKeyRef: {name: dsgd-ray-token, key: auth_token}}
                - &quiet {name: RAY_USAGE_STATS_ENABLED, value: "0"}
                # The image shows all GPUs of the node, also to a pod that has asked for none.
                - {name: NVIDIA_VISIBLE_DEVICES, value: void}
              envFrom: &storage
                - secretRef: {name: dsgd-storage}
              resources:
                requests: {cpu: "1", memory: 16Gi}
                limits: {cpu: "2", memory: 16Gi}
              volumeMounts:
                - {name: config, mountPath: /srv/dsgd/config}
                - {name: runs, mountPath: /srv/dsgd/runs}
          volumes:
            - {name: config, configMap: {name: dsgd-config}}
            - {name: runs, emptyDir: {}}
    autoscalerOptions: {idleTimeoutSeconds: 300, env: *env, securityContext: *container}
    workerGroupSpecs:
      - groupName: gpus
        # With backend.labels, declare the same labels here, or the autoscaler starts no node:
        # labels: {ray.io/accelerator-type: A100}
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
                envFrom: *storage
                # A pod takes all GPUs of a node, so that NCCL can use NVLink between them.
                resources:
                  requests: {cpu: "16", memory: 64Gi, nvidia.com/gpu: "8"}
                  limits: {cpu: "16", memory: 64Gi, nvidia.com/gpu: "8"}
  # This pod submits the entrypoint and follows its output. A second one would wait for a lost head, and KubeRay 1.7
  # ends a job without a retry after five minutes of that.
  submissionMode: K8sJobMode
  submitterConfig: {backoffLimit: 0}
  submitterPodTemplate:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      securityContext: *user
      containers:
        - name: ray-job-submitter
          image: *image
          securityContext: *container
          env: *env
          resources:
            requests: {cpu: 500m, memory: 512Mi}
            limits: {cpu: "1", memory: 1Gi}
