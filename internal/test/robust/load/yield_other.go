//go:build !unix

package main

func yield() {}
