package fault

// CureNoProcess is what to do about a named address at which nobody answers, and which keeps replicas
// from founding a cell. Package join puts it into Status.Waits, and package health finds it there.
const CureNoProcess = "if that is a pod whose process does not start, delete the pod or undo the rollout"
