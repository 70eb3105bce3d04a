apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {x509: {clientCAFile: cert}}
clusterDNS: [10.96.0.10]
clusterDomain: cluster.local
# The rest keeps the kubelet from changing the machine, and from reacting to its disk and swap.
featureGates: {KubeletInUserNamespace: true}
oomScoreAdj: 0
failSwapOn: false
makeIPTablesUtilChains: false
localStorageCapacityIsolation: false
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: 100Mi}
volumePluginDir: /run/flex
