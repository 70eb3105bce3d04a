//go:build !linux

// Idle measures the CPU time and the network traffic of idle replicas. See ../README.md.
package main

import "fmt"

func main() { fmt.Println("idle: skipped, because network namespaces need Linux") }
