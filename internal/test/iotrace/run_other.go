//go:build !linux || !amd64

package iotrace

import (
	"context"
	"errors"
)

// Run is not possible here.
func Run(context.Context, Config) (*Result, error) { return nil, errors.ErrUnsupported }
