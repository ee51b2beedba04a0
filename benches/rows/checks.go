// How a row fails. A failed call or a wrong answer panics, and try turns that into an error.
// No row can continue after a failure, and returned errors would hide the work that it measures.

package main

import (
	"fmt"
	"runtime"
	"runtime/debug"
	"sync"
	"sync/atomic"
)

func fail(format string, arguments ...any) {
	panic(fmt.Errorf(format, arguments...))
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func expect[T comparable](what string, got, want T) {
	if got != want {
		fail("%s: got %v, want %v", what, got, want)
	}
}

// try returns the failure of run, if there is one.
func try(run func()) (err error) {
	defer func() {
		switch failure := recover().(type) {
		case nil:
		case runtime.Error:
			// For example, an answer lacks a key. Only the stack tells which one.
			err = fmt.Errorf("%w\n%s", failure, debug.Stack())
		case error:
			err = failure
		default:
			err = fmt.Errorf("%v", failure)
		}
	}()
	run()
	return nil
}

// parallel shares the operations from 0 to count-1 among some goroutines. After a failure, it starts
// no more operations, and fails itself once the running ones have ended.
func parallel(count, goroutines int, op operation) {
	var taken atomic.Int64
	failures := make(chan error, goroutines)
	takeOperations := func() {
		for len(failures) == 0 {
			i := int(taken.Add(1)) - 1
			if i >= count {
				return
			}
			op(i)
		}
	}

	var all sync.WaitGroup
	for range goroutines {
		all.Go(func() {
			if err := try(takeOperations); err != nil {
				failures <- err
			}
		})
	}
	all.Wait()
	close(failures)
	check(<-failures)
}
