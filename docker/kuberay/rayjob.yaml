# `dsgd equivalence` on a cluster of its own, for KubeRay 1.6 or newer. It needs two Secrets and a ConfigMap: see ../README.md.
apiVersion: ray.io/v1
kind: RayJob
metadata:
  name: dsgd-equivalence
spec:
  # On a new head --out is empty, and the command continues from --storage.
  entrypoint: >-
    dsgd equivalence /srv/dsgd/config/run.yaml backend=ray backend.address=auto backend.actors=4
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
              image: &image dsgd:0.8.0
              securityContext: &container
                allowPrivilegeEscalation: false
                capabilities: {drop: [ALL]}
              # An operator that does not know authOptions drops them silently, so the pods ask for the token themselves.
              env: &env
                - {name: RAY_AUTH_MODE, value: token}
                - name: RAY_AUTH_TOKEN
                  valueFrom: {secretKeyRef: {name: dsgd-ray-token, key: auth_token}}
                - {name: RAY_USAGE_STATS_ENABLED, value: "0"}
              envFrom: &storage
                - secretRef: {name: dsgd-storage}
              resources:
                requests: {cpu: "1", memory: 4Gi}
                limits: {cpu: "2", memory: 4Gi}
              volumeMounts:
                - {name: config, mountPath: /srv/dsgd/config}
                - {name: runs, mountPath: /srv/dsgd/runs}
          volumes:
            - {name: config, configMap: {name: dsgd-config}}
            - {name: runs, emptyDir: {}}
    autoscalerOptions: {idleTimeoutSeconds: 300, env: *env, securityContext: *container}
    workerGroupSpecs:
      - groupName: workers
        replicas: 0
        minReplicas: 0
        maxReplicas: 2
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
                envFrom: *storage
                resources:
                  requests: {cpu: "2", memory: 4Gi}
                  limits: {cpu: "2", memory: 4Gi}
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
