# What docker/kuberay may hold: the fields that it uses of KubeRay's custom resources ray.io/v1, and no others, so that a
# misspelt one is found. Names and types after KubeRay 1.7.0, ray-operator/config/crd/bases (github.com/ray-project/kuberay).
$defs:
  quantity: {type: string, pattern: '^\d+(m|Mi|Gi)?$'}
  name: {type: string, pattern: '^[a-z]([-a-z0-9]{0,48}[a-z0-9])?$'}
  metadata: {type: object, additionalProperties: false, required: [name], properties: {name: {$ref: '#/$defs/name'}}}
  amounts:
    type: object
    additionalProperties: false
    required: [cpu, memory]
    properties: {cpu: {$ref: '#/$defs/quantity'}, memory: {$ref: '#/$defs/quantity'}, nvidia.com/gpu: {$ref: '#/$defs/quantity'}}
  environment:
    type: array
    items:
      type: object
      additionalProperties: false
      required: [name]
      properties:
        name: {type: string}
        value: {type: string}
        valueFrom:
          type: object
          additionalProperties: false
          required: [secretKeyRef]
          properties:
            secretKeyRef:
              type: object
              additionalProperties: false
              required: [name, key]
              properties: {name: {type: string}, key: {type: string}}
  container:
    type: object
    additionalProperties: false
    required: [name, image, securityContext, env, resources]
    properties:
      name: {$ref: '#/$defs/name'}
      image: {type: string}
      env: {$ref: '#/$defs/environment'}
      envFrom: {const: [{secretRef: {name: dsgd-storage}}]}
      securityContext:
        type: object
        additionalProperties: false
        required: [allowPrivilegeEscalation, capabilities]
        properties:
          allowPrivilegeEscalation: {const: false}
          capabilities: {const: {drop: [ALL]}}
      resources:
        type: object
        additionalProperties: false
        required: [requests, limits]
        properties: {requests: {$ref: '#/$defs/amounts'}, limits: {$ref: '#/$defs/amounts'}}
      volumeMounts:
        type: array
        items:
          type: object
          additionalProperties: false
          required: [name, mountPath]
          properties: {name: {type: string}, mountPath: {type: string, pattern: '^/'}}
  pod:
    type: object
    additionalProperties: false
    required: [spec]
    properties:
      spec:
        type: object
        additionalProperties: false
        required: [automountServiceAccountToken, securityContext, containers]
        properties:
          automountServiceAccountToken: {type: boolean}
          tolerations: {const: [{key: nvidia.com/gpu, operator: Exists, effect: NoSchedule}]}
          restartPolicy: {enum: [Never, OnFailure]}
          securityContext:
            type: object
            additionalProperties: false
            required: [runAsNonRoot, runAsUser, runAsGroup, seccompProfile]
            properties:
              runAsNonRoot: {const: true}
              runAsUser: {type: integer, minimum: 1000}
              runAsGroup: {type: integer, minimum: 1000}
              fsGroup: {type: integer, minimum: 1000}
              seccompProfile: {const: {type: RuntimeDefault}}
          containers: {type: array, minItems: 1, items: {$ref: '#/$defs/container'}}
          volumes:
            type: array
            items:
              type: object
              additionalProperties: false
              required: [name]
              properties:
                name: {type: string}
                emptyDir: {const: {}}
                configMap: {$ref: '#/$defs/metadata'}
  startParameters: {type: object, additionalProperties: {type: string}}
  cluster:
    type: object
    additionalProperties: false
    required: [rayVersion, authOptions, headGroupSpec, workerGroupSpecs]
    properties:
      rayVersion: {type: string, pattern: '^\d+\.\d+\.\d+$'}
      enableInTreeAutoscaling: {type: boolean}
      autoscalerOptions:
        type: object
        additionalProperties: false
        properties:
          idleTimeoutSeconds: {type: integer}
          env: {$ref: '#/$defs/environment'}
          securityContext: {$ref: '#/$defs/container/properties/securityContext'}
      authOptions:
        type: object
        additionalProperties: false
        required: [mode, secretName]
        properties: {mode: {const: token}, secretName: {type: string}}
      headGroupSpec:
        type: object
        additionalProperties: false
        required: [rayStartParams, template]
        properties: {rayStartParams: {$ref: '#/$defs/startParameters'}, template: {$ref: '#/$defs/pod'}}
      workerGroupSpecs:
        type: array
        minItems: 1
        items:
          type: object
          additionalProperties: false
          required: [groupName, replicas, minReplicas, maxReplicas, rayStartParams, template]
          properties:
            groupName: {type: string}
            replicas: {type: integer, minimum: 0}
            minReplicas: {type: integer, minimum: 0}
            maxReplicas: {type: integer, minimum: 1}
            rayStartParams: {$ref: '#/$defs/startParameters'}
            template: {$ref: '#/$defs/pod'}
  job:
    type: object
    additionalProperties: false
    required: [rayClusterSpec, backoffLimit, submissionMode, entrypoint, submitterPodTemplate]
    properties:
      rayClusterSpec: {$ref: '#/$defs/cluster'}
      backoffLimit: {type: integer, minimum: 1}
      shutdownAfterJobFinishes: {type: boolean}
      submitterConfig: {const: {backoffLimit: 0}}
      submissionMode: {enum: [K8sJobMode, HTTPMode]}
      entrypoint: {type: string}
      submitterPodTemplate: {$ref: '#/$defs/pod'}
type: object
additionalProperties: false
required: [apiVersion, kind, metadata, spec]
properties: {apiVersion: {const: ray.io/v1}, kind: {const: RayJob}, metadata: {$ref: '#/$defs/metadata'}, spec: {$ref: '#/$defs/job'}}
