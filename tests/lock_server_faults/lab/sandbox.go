// Package lab runs servers on hosts of their own, and breaks their processes, network, disks and clocks.
//
// Everything runs in a sandbox: a process with its own network, mount and PID namespaces. It has no route to the outside,
// and its hosts, mounts and servers end with it. Functions panic with a Failure instead of returning errors, so that a
// scenario reads as a list of steps.
package lab

import (
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// Timeout limits every wait for something that has to happen. It is generous: a debug build on a busy machine must pass.
const Timeout = 60 * time.Second

// Failure is the panic of a step that went wrong.
type Failure string

// Failf ends the scenario.
func Failf(format string, arguments ...any) { panic(Failure(fmt.Sprintf(format, arguments...))) }

// Check ends the scenario if there is an error.
func Check(err error) {
	if err != nil {
		Failf("%v", err)
	}
}

// Must returns the value, or ends the scenario.
func Must[T any](value T, err error) T {
	Check(err)
	return value
}

// Try runs the steps and returns their Failure, which is empty if there was none.
func Try(steps func()) (failure Failure) {
	defer func() {
		switch caught := recover().(type) {
		case nil:
		case Failure:
			failure = caught
		default:
			panic(caught)
		}
	}()
	steps()
	return ""
}

var start = time.Now()

// Now is the time since the start of the process: the clock of histories and of the log.
func Now() time.Duration { return time.Since(start) }

// Logf writes a line to the scenario's log.
func Logf(format string, arguments ...any) {
	fmt.Fprintf(os.Stderr, "%s %8.4f %s\n", time.Now().UTC().Format("15:04:05.000"), Now().Seconds(), fmt.Sprintf(format, arguments...))
}

// Await polls a condition until the Timeout.
func Await(what string, condition func() bool) {
	for began := Now(); !condition(); time.Sleep(min(time.Millisecond+(Now()-began)/10, 100*time.Millisecond)) {
		if Now()-began > Timeout {
			Failf("waited %v for %s", Timeout, what)
		}
	}
}

// Sandbox returns the command that runs this program again, in a new sandbox.
func Sandbox(arguments ...string) *exec.Cmd {
	options := []string{"--net", "--mount", "--pid", "--mount-proc", "--fork", "--kill-child", Must(os.Executable())}
	command := exec.Command("unshare", append(options, arguments...)...)
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return command
}

// Enter prepares the sandbox. The program that Sandbox started calls it first.
func Enter() {
	if os.Getpid() != 1 {
		Failf("not in a sandbox")
	}
	// `ip netns` keeps its names here.
	Check(os.MkdirAll("/run/netns", 0o755))
	Check(syscall.Mount("tmpfs", "/run/netns", "tmpfs", 0, ""))
	Run("ip", "link", "set", "lo", "up")
}

// Run runs a command to its end and returns its output.
func Run(words ...string) string {
	output, err := exec.Command(words[0], words[1:]...).CombinedOutput()
	if err != nil {
		Failf("%s: %v: %s", strings.Join(words, " "), err, output)
	}
	return string(output)
}

// Setting reads a positive number from the environment.
func Setting(name string, fallback int) int {
	text := os.Getenv(name)
	if text == "" {
		return fallback
	}
	number, err := strconv.Atoi(text)
	if err != nil || number <= 0 {
		Failf("%s must be a positive number, not %q", name, text)
	}
	return number
}
