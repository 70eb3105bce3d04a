package child

import "github.com/chubbygo/chubby/internal/test/ports"

// FreeAddrs returns n different loopback addresses for servers; see [ports.FreeAddrs].
func FreeAddrs(n int) ([]string, error) { return ports.FreeAddrs(n) }
