// Package mirrors tests cells without disks whose keys are kept by chubby.Options.Mirror.
package mirrors
