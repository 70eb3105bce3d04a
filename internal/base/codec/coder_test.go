package codec

import (
	"errors"
	"reflect"
	"testing"
	"time"
)

type sample struct {
	Age         time.Duration
	Delta       int64
	Size        int
	Low, High   bool
	Names       []string
	OptionalNum uint32
}

func (m *sample) layout(c *Coder) {
	c.U63(&m.Age).Varint(&m.Delta).Size(&m.Size).Flags(&m.Low, &m.High)
	c.Require(m.Delta != 1, "a delta of 1")
	for i := range c.List(&m.Names, 1) {
		c.String(&m.Names[i])
	}
	if c.Trailer(m.OptionalNum != 0) {
		c.U32(&m.OptionalNum)
	}
}

func encodeSample(m sample, form Form) []byte {
	c := Encoder(nil, form)
	m.layout(&c)
	return c.Encoded()
}

func decodeSample(b []byte, form Form) (m sample, err error) {
	c := Decoder(b, form, errTest)
	m.layout(&c)
	return m, c.End()
}

// One layout writes the expected bytes in each form, and reads them back.
func TestCoderRunsLayoutInBothDirections(t *testing.T) {
	m := sample{Age: 1, Delta: -2, Size: 3, High: true, Names: []string{"a"}, OptionalNum: 4}
	const age, delta, flags, trailer = "\x01\x00\x00\x00\x00\x00\x00\x00", "\x03", "\x02", "\x04\x00\x00\x00"
	for form, want := range map[Form]string{
		Fixed:   age + delta + "\x03\x00\x00\x00\x00\x00\x00\x00" + flags + "\x01\x00\x00\x00" + "\x01\x00\x00\x00a" + trailer,
		Compact: age + delta + "\x03" + flags + "\x01" + "\x01a" + trailer,
	} {
		if got := encodeSample(m, form); string(got) != want {
			t.Errorf("encoded %x, want %x", got, want)
		}
		if got, err := decodeSample([]byte(want), form); err != nil || !reflect.DeepEqual(got, m) {
			t.Errorf("decoded %+v, %v, want %+v", got, err, m)
		}
	}
}

// A decoder refuses what is outside of a field's range, and what the layout rules out.
func TestCoderRefusesValuesOutOfRange(t *testing.T) {
	const zeros = "\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00" // Age, Delta and Size
	for name, b := range map[string][]byte{
		"a negative duration":  encodeSample(sample{Age: -1}, Compact),
		"a negative size":      encodeSample(sample{Size: -1}, Compact),
		"a broken requirement": encodeSample(sample{Delta: 1}, Compact),
		"an unknown flag":      []byte(zeros + "\x04\x00"),
		"a list beyond input":  []byte(zeros + "\x00\x7f"),
		"half a trailer":       []byte(zeros + "\x00\x00\x01\x00"),
	} {
		if _, err := decodeSample(b, Compact); !errors.Is(err, errTest) {
			t.Errorf("%s: got %v, want an error", name, err)
		}
	}
	if m, err := decodeSample([]byte(zeros+"\x00\x00"), Compact); err != nil || !reflect.DeepEqual(m, sample{}) {
		t.Errorf("the zero value: got %+v, %v", m, err)
	}
}
