//go:build !linux || !amd64

package iotrace

import (
	"context"
	"errors"
)

// Run returns errors.ErrUnsupported on this platform.
func Run(context.Context, Config) (*Result, error) { return nil, errors.ErrUnsupported }
