package main

import (
	"slices"
	"testing"
)

// fakeTest stands in for the test that owns a temporary node. It panics if a failure is reported.
type fakeTest struct {
	testing.TB
	cleanups []func()
}

var test fakeTest

func (t *fakeTest) Helper() {}

func (t *fakeTest) Cleanup(cleanup func()) { t.cleanups = append(t.cleanups, cleanup) }

func (t *fakeTest) end() {
	for _, cleanup := range slices.Backward(t.cleanups) {
		cleanup()
	}
}
