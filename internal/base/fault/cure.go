package fault

// CureNoProcess is the advice for a configured address that does not answer and so keeps replicas
// from founding a cell. Package join puts the text into Status.Waits, and package health finds it
// there.
const CureNoProcess = "if that is a pod whose process does not start, delete the pod or undo the rollout"
