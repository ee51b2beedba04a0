// Makes values from objects that a real kube-apiserver wrote.
//
// A value is a copy of a sample in which names, ids and times are overwritten in place. A name that
// occurs twice gets the same replacement twice, so the value compresses as its sample does.

package main

import (
	"bytes"
	"compress/gzip"
	_ "embed"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

//go:embed samples/samples.json.gz
var samplesFile []byte

// Each value ends with the planned time of its write, from which watchers compute their delay.
const stampBytes = 8

// The characters of Kubernetes' generated names.
const nameAlphabet = "bcdfghjklmnpqrstvwxz2456789"

type sample struct {
	Kind string
	// When the object was written, in Unix seconds.
	Time  int64
	Names []string
	Value []byte

	names []namePlaces
	// The offsets of the varints that hold the seconds of protobuf timestamps.
	times []int
}

type namePlaces struct {
	text, alphabet string
	offsets        []int
}

// readSamples returns the samples by kind.
func readSamples() (map[string][]*sample, error) {
	var all []*sample
	reader, err := gzip.NewReader(bytes.NewReader(samplesFile))
	if err == nil {
		err = json.NewDecoder(reader).Decode(&all)
	}
	if err != nil {
		return nil, fmt.Errorf("the samples are damaged; run `make kubernetes-samples`: %w", err)
	}
	byKind := map[string][]*sample{}
	for _, s := range all {
		s.findPlaces()
		byKind[s.Kind] = append(byKind[s.Kind], s)
	}
	return byKind, nil
}

func (s *sample) findPlaces() {
	// Longer names come last, so they win where a short name happens to be part of one.
	slices.SortStableFunc(s.Names, func(a, b string) int { return len(a) - len(b) })
	for _, text := range s.Names {
		name := namePlaces{text: text, alphabet: nameAlphabet}
		for _, alphabet := range []string{"0123456789abcdef", "0123456789"} {
			if strings.Trim(text, alphabet+".-") == "" {
				name.alphabet = alphabet
			}
		}
		for at := range s.Value {
			if bytes.HasPrefix(s.Value[at:], []byte(text)) {
				name.offsets = append(name.offsets, at)
			}
		}
		s.names = append(s.names, name)
	}
	for at, tag := range s.Value {
		seconds, length := binary.Uvarint(s.Value[at+1:])
		if age := s.Time - int64(seconds); tag == 0x08 && length == 5 && age >= 0 && age < 600 {
			s.times = append(s.times, at+1)
		}
	}
}

func (s *sample) size() int { return len(s.Value) + stampBytes }

// fill reuses the buffer for a value. The identity decides the names, and the stamp the times.
func (s *sample) fill(buffer []byte, identity uint64, stamp time.Duration) []byte {
	value := append(buffer[:0], s.Value...)
	var random rand.PCG
	random.Seed(identity, 1)
	for _, name := range s.names {
		first := value[name.offsets[0]:][:len(name.text)]
		var bits uint64
		for i := range first {
			if i%8 == 0 {
				bits = random.Uint64()
			}
			if first[i] = name.text[i]; first[i] != '-' && first[i] != '.' {
				first[i] = name.alphabet[int(bits&0xff)*len(name.alphabet)>>8]
			}
			bits >>= 8
		}
		for _, at := range name.offsets[1:] {
			copy(value[at:], first)
		}
	}
	// An object's times are seconds apart, and objects are up to a month old.
	seconds := uint64(s.Time) + uint64(stamp/time.Second) - random.Uint64()%(30*86400)
	for _, at := range s.times {
		binary.PutUvarint(value[at:], seconds+random.Uint64()%8)
	}
	return binary.LittleEndian.AppendUint64(value, uint64(stamp))
}

// fillRandom makes a value that looks encrypted: it shares nothing with the object's other versions.
func (s *sample) fillRandom(buffer []byte, stamp time.Duration) []byte {
	value := slices.Grow(buffer[:0], s.size())
	for len(value) < len(s.Value) {
		value = binary.LittleEndian.AppendUint64(value, rand.Uint64())
	}
	return binary.LittleEndian.AppendUint64(value[:len(s.Value)], uint64(stamp))
}

// withMean repeats samples so that the list's mean size is close to the wanted one.
func withMean(samples []*sample, meanBytes int) []*sample {
	// A prime, so that every fifth pod has the same mix of sizes as all pods.
	const length = 251
	var small, large, mixed []*sample
	for _, s := range samples {
		if s.size() < meanBytes {
			small = append(small, s)
		} else {
			large = append(large, s)
		}
	}
	if small == nil || large == nil {
		return samples
	}
	for excess := 0; len(mixed) < length; {
		from := large
		if excess > 0 {
			from = small
		}
		next := from[scramble(len(mixed))%uint64(len(from))]
		mixed = append(mixed, next)
		excess += next.size() - meanBytes
	}
	return mixed
}

// scramble turns a number into one that looks random, and is the same in every run.
func scramble(number int) uint64 {
	var random rand.PCG
	random.Seed(uint64(number), 2)
	return random.Uint64()
}
