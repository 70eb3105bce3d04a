// Package rule validates what callers ask of a cell. It has the form of paths and names, the
// limits, and the error texts for requests that are refused.
package rule
