# A cell of three pods without volumes. The pods find each other in a mirror, which also keeps the
# keys, so a confirmed write survives the loss of all pods.
#
# Set CHUBBY_MIRROR to the mirror's URL. For a mirror in ConfigMaps, see configmaps.yaml. Build the
# image from the Dockerfile beside this file, and then run:
#
#   docker run --rm chubby secret | kubectl create secret generic orders --from-file=secret=/dev/stdin
#   kubectl create secret generic orders-mirror --from-literal=url="$CHUBBY_MIRROR"
#   kubectl apply -f mirror.yaml
#
# docs/deploy.md#kubernetes has all steps.

# The users of your own service connect to this Service. "chubby serve" does not need it.
apiVersion: v1
kind: Service
metadata:
  name: orders-api
spec:
  selector:
    app: orders
  ports:
  - name: api
    port: 80
    targetPort: api
---
# The pods have their own account, so that no other pod shares their rights to the mirror's store.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: orders
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: orders
spec:
  # Without this, a drain could stop two of three pods at once.
  maxUnavailable: 1
  selector:
    matchLabels:
      app: orders
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: orders
spec:
  replicas: 3
  strategy:
    # Stop an old pod only after its replacement works.
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 0
  # Wait 30 s, so that a version that crashes early stalls the rollout.
  minReadySeconds: 30
  selector:
    matchLabels:
      app: orders
  template:
    metadata:
      labels:
        app: orders
    spec:
      serviceAccountName: orders
      # This covers the preStop delay, and up to 30 s in which the pod leaves the cell and saves the
      # mirror. Add the time that your own work needs.
      terminationGracePeriodSeconds: 35
      # This and the container's securityContext meet the Pod Security Standard "restricted".
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        # Give the mounted secret to this group, so that the process can read it.
        fsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      # Spread the pods, because the cell pauses for a minute if two of three fail with their machine
      # or zone.
      topologySpreadConstraints:
      - topologyKey: kubernetes.io/hostname
        # Raise this number if you run more replicas than machines and pods stay Pending.
        maxSkew: 1
        # ScheduleAnyway would have no effect on machines without a zone label.
        whenUnsatisfiable: DoNotSchedule
        # Do not wait for machines that are tainted, cordoned or unreachable.
        nodeTaintsPolicy: Honor
        labelSelector:
          matchLabels:
            app: orders
        # Count only the pods of the same version, because the old pods are about to stop. The
        # second label is that of Argo Rollouts.
        matchLabelKeys:
        - pod-template-hash
        - rollouts-pod-template-hash
      - topologyKey: topology.kubernetes.io/zone
        maxSkew: 1
        # This is only a preference, so that machines without a zone label remain usable.
        whenUnsatisfiable: ScheduleAnyway
        labelSelector:
          matchLabels:
            app: orders
        matchLabelKeys:
        - pod-template-hash
        - rollouts-pod-template-hash
      containers:
      - name: orders
        # To run your own service, put in its image and delete args.
        image: chubby
        imagePullPolicy: IfNotPresent
        args: [serve]
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop:
            - ALL
        env:
        - name: CHUBBY_CELL
          value: orders
        # The URL is in a Secret because it can contain a password. Check it before you change it:
        # with the name of an unused mirror, a rollout succeeds and leaves an empty cell.
        - name: CHUBBY_MIRROR
          valueFrom:
            secretKeyRef:
              name: orders-mirror
              key: url
        - name: CHUBBY_SECRET_FILE
          value: /secret/secret
        # The cell spreads its votes over the zones, to survive the loss of one. Pods have this
        # label from Kubernetes 1.35 on. Without the label, the variable is empty and has no effect.
        - name: CHUBBY_ZONE
          valueFrom:
            fieldRef:
              fieldPath: metadata.labels['topology.kubernetes.io/zone']
        # Release the locks and the vote of a crashed process at once.
        - name: CHUBBY_RELEASE_ON_CRASH
          value: "true"
        # The address for probes, metrics and the status page.
        - name: CHUBBY_HTTP
          value: ":8980"
        # The address at which the service of docs/guide.md takes requests.
        - name: ORDERS_HTTP
          value: ":8080"
        # All pods hold the same data, so they would run out of memory together. The cell's quota
        # follows this limit, and prevents that. Add your service's own memory here and to the
        # request below. docs/tuning.md says how many keys fit.
        - name: GOMEMLIMIT
          value: 100MiB
        ports:
        - name: cell
          containerPort: 8900
        - name: http
          containerPort: 8980
        - name: api
          containerPort: 8080
        lifecycle:
          # Delay SIGTERM until load balancers have dropped the pod. This requires Kubernetes 1.30.
          preStop:
            sleep:
              seconds: 5
        # A new pod is ready once it works in the cell. So a rollout with a wrong secret, cell name
        # or password stalls, and the old pods keep working. The parameter lets a pod become ready
        # in a cell that has reached its quota. Its value does not matter.
        readinessProbe:
          httpGet:
            path: /chubby/readyz?startup=orders
            port: http
          # A healthy pod with saturated CPUs can take 2 s to respond, and the default is 1 s.
          timeoutSeconds: 5
          periodSeconds: 2
          # Keep a ready pod ready. readyz fails on all pods together in a Raft election and in a long
          # outage of the store, which would empty the load balancer. A container that restarts,
          # however, gets no requests until readyz has passed again.
          failureThreshold: 1000000000
        # Fails only if a restart may help, as it does for a stuck leader, and not while the store is down.
        livenessProbe:
          httpGet:
            path: /chubby/livez?stuck=1m
            port: http
          timeoutSeconds: 5
        resources:
          # Set no CPU limit, because a throttled pod misses heartbeats. GOMEMLIMIT is no hard limit,
          # so size a memory limit by docs/tuning.md.
          requests:
            cpu: 100m
            memory: 128Mi
        volumeMounts:
        - name: secret
          mountPath: /secret
          readOnly: true
      volumes:
      - name: secret
        secret:
          secretName: orders
          defaultMode: 0440
