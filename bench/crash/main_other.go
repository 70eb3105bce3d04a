//go:build !linux

// Crash kills holders with ReleaseOnCrash, and injects faults into holders that live. See
// README.md.
package main

import "fmt"

func main() { fmt.Println("crash: skipped, because lifelines and network namespaces take Linux") }
