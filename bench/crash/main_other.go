//go:build !linux

// Crash tests ReleaseOnCrash with real processes and network faults. See README.md.
package main

import "fmt"

func main() { fmt.Println("crash: skipped, because lifelines and network namespaces take Linux") }
