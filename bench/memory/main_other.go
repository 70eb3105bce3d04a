//go:build !linux

// Memory measures the memory of replicas whose cell is full. See bench/README.md.
package main

import "fmt"

func main() { fmt.Println("memory: skipped, because it reads Linux's /proc") }
