package cluster

import (
	"bytes"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
)

// logTailLines is how much of each server's log a failed test prints.
const logTailLines = 25

// A Process is a server that a test has started. It is killed when the test ends.
type Process struct {
	t      testing.TB
	cmd    *exec.Cmd
	exited chan struct{}
	killed bool
}

// StartProcess runs a program and appends its output to the file log.
// The test fails if the program exits by itself, unless Discard is called.
func StartProcess(t testing.TB, log, program string, args ...string) *Process {
	t.Helper()
	output, err := os.OpenFile(log, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	defer output.Close()

	cmd := exec.Command(program, args...)
	cmd.Stdout, cmd.Stderr = output, output
	// Both servers read settings from the environment.
	cmd.Env = slices.DeleteFunc(os.Environ(), func(variable string) bool {
		return strings.HasPrefix(variable, "CONURE_") || strings.HasPrefix(variable, "ETCD_")
	})
	// A test binary that panics or times out runs no cleanup functions.
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		t.Fatalf("cannot start %s: %v", program, err)
	}
	p := &Process{t: t, cmd: cmd, exited: make(chan struct{})}
	go func() {
		_ = cmd.Wait() // The status is in cmd.ProcessState.
		close(p.exited)
	}()
	t.Cleanup(p.Kill)
	return p
}

// Exited reports whether the process is gone.
func (p *Process) Exited() bool {
	select {
	case <-p.exited:
		return true
	default:
		return false
	}
}

// Kill sends SIGKILL and waits for the process to exit.
func (p *Process) Kill() {
	if p.Exited() && !p.killed {
		p.t.Errorf("%s stopped unexpectedly: %v", p.cmd.Path, p.cmd.ProcessState)
	}
	p.Discard()
}

// Discard is Kill for a process that may have exited by itself, as a removed member does.
func (p *Process) Discard() {
	p.killed = true
	p.signal(syscall.SIGKILL)
	<-p.exited
}

// MemoryMiB returns a field of /proc/PID/status, such as VmRSS.
func (p *Process) MemoryMiB(field string) int {
	status, _ := os.ReadFile("/proc/" + strconv.Itoa(p.cmd.Process.Pid) + "/status")
	_, rest, _ := strings.Cut(string(status), field+":")
	text, _, _ := strings.Cut(strings.TrimSpace(rest), " ")
	kib, err := strconv.Atoi(text)
	if err != nil {
		p.t.Fatalf("cannot read %s of %s: %v", field, p.cmd.Path, err)
	}
	return kib >> 10
}

// Pause sends SIGSTOP.
func (p *Process) Pause() { p.signal(syscall.SIGSTOP) }

// Resume sends SIGCONT.
func (p *Process) Resume() { p.signal(syscall.SIGCONT) }

func (p *Process) signal(signal syscall.Signal) {
	_ = p.cmd.Process.Signal(signal) // It fails only if the process has exited.
}

// LogOnFailure prints the end of a log file if the test fails.
func LogOnFailure(t testing.TB, log string) {
	t.Cleanup(func() {
		text, err := os.ReadFile(log)
		if !t.Failed() || err != nil {
			return
		}
		lines := bytes.Split(bytes.TrimSpace(text), []byte("\n"))
		t.Logf("end of %s:\n%s", log, bytes.Join(lines[max(0, len(lines)-logTailLines):], []byte("\n")))
	})
}

// ReserveAddr returns a loopback address that belongs to the test until it ends.
//
// The port stays bound by a socket that does not listen. A server that sets SO_REUSEADDR can
// listen on it, but the kernel gives it to nobody else, even while that server is down.
func ReserveAddr(t testing.TB) string {
	t.Helper()
	fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { syscall.Close(fd) })
	if err := syscall.SetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Bind(fd, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}); err != nil {
		t.Fatal(err)
	}
	bound, err := syscall.Getsockname(fd)
	if err != nil {
		t.Fatal(err)
	}
	return "127.0.0.1:" + strconv.Itoa(bound.(*syscall.SockaddrInet4).Port)
}
