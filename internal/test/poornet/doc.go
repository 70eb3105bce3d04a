// Package poornet tests that a cell keeps working while its links are thin, long or lossy. Beside each
// such test stand the tests that a simpler fix would break.
//
// The tests run in virtual time, on the links of package poorlink. Those that need only partitions use
// the network of chubbytest.
package poornet
