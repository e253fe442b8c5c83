# The equivalence study on the cluster of raycluster.yaml; its report is left on that cluster's volume.
apiVersion: ray.io/v1
kind: RayJob
metadata:
  name: dsgd-equivalence
spec:
  clusterSelector: {ray.io/cluster: dsgd}
  submissionMode: K8sJobMode
  entrypoint: >-
    dsgd study equivalence --preset standard --out /srv/dsgd/runs/study-equivalence-standard
    backend=ray backend.address=auto
  # The pod that hands the study to the head and follows what it prints. Without a command: the operator writes it.
  submitterPodTemplate:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: ray-job-submitter
          image: dsgd:0.4.0
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          env:
            - {name: RAY_AUTH_MODE, value: token}
            - name: RAY_AUTH_TOKEN
              valueFrom: {secretKeyRef: {name: dsgd-ray-token, key: auth_token}}
            - {name: RAY_USAGE_STATS_ENABLED, value: "0"}
          resources:
            requests: {cpu: 500m, memory: 512Mi}
            limits: {cpu: "1", memory: 1Gi}
