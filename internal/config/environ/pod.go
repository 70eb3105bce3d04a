package environ

import "os"

// InPod reports whether this process runs in a Kubernetes pod. The kubelet sets the variable in
// every container, even if service links are disabled.
func InPod() bool { return os.Getenv("KUBERNETES_SERVICE_HOST") != "" }
