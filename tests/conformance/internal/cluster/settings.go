package cluster

import (
	"context"
	"os"
	"os/exec"
	"strconv"
	"testing"
	"time"
)

const (
	// Timeout bounds each wait for a condition. It allows for debug builds on a busy machine.
	Timeout = 60 * time.Second

	attemptTimeout = 15 * time.Second
	retryInterval  = 50 * time.Millisecond
)

// Systems returns the systems to test: the one that CONFORMANCE_SYSTEM names, or else the defaults.
func Systems(t testing.TB, defaults ...System) []System {
	switch system := System(os.Getenv("CONFORMANCE_SYSTEM")); system {
	case "":
		return defaults
	case Etcd, ConureDB:
		return []System{system}
	default:
		t.Fatalf("CONFORMANCE_SYSTEM is %q; set it to %s or %s", system, Etcd, ConureDB)
		return nil
	}
}

// Program returns the path of the program that an environment variable names.
func Program(t testing.TB, variable string) string {
	t.Helper()
	path, err := exec.LookPath(os.Getenv(variable))
	if err != nil {
		t.Fatalf("%s does not name a program (%v); run the tests with tests/conformance/run.sh", variable, err)
	}
	return path
}

// Number returns the value of an environment variable, or fallback if it is not set.
func Number(t testing.TB, variable string, fallback uint64) uint64 {
	t.Helper()
	text := os.Getenv(variable)
	if text == "" {
		return fallback
	}
	number, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		t.Fatalf("%s is %q; set it to a number", variable, text)
	}
	return number
}

// Retry calls attempt until it succeeds. It returns the last error after Timeout or when ctx is done.
func Retry(ctx context.Context, attempt func(context.Context) error) error {
	deadline := time.Now().Add(Timeout)
	for {
		attemptCtx, cancel := context.WithTimeout(ctx, attemptTimeout)
		err := attempt(attemptCtx)
		cancel()
		if err == nil || ctx.Err() != nil || time.Now().After(deadline) {
			return err
		}
		time.Sleep(retryInterval)
	}
}

// Eventually is Retry for the test's own goroutine: it stops the test if attempt never succeeds.
func Eventually(t testing.TB, what string, attempt func(context.Context) error) {
	t.Helper()
	if err := Retry(t.Context(), attempt); err != nil {
		t.Fatalf("%s: %v", what, err)
	}
}
