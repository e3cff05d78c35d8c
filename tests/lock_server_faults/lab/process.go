package lab

import (
	"os"
	"os/exec"
	"strings"
)

type process struct {
	command *exec.Cmd
	exited  chan struct{}
}

// startProcess appends the output to a log. The process inherits no TENURE_* variable: a server would take it as an option.
func startProcess(log string, variables []string, words ...string) *process {
	output := Must(os.OpenFile(log, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o644))
	defer output.Close()
	p := &process{exec.Command(words[0], words[1:]...), make(chan struct{})}
	p.command.Stdout, p.command.Stderr = output, output
	for _, variable := range os.Environ() {
		if !strings.HasPrefix(variable, "TENURE_") {
			p.command.Env = append(p.command.Env, variable)
		}
	}
	p.command.Env = append(p.command.Env, variables...)
	Check(p.command.Start())
	go func() {
		_ = p.command.Wait() // The status is in ProcessState.
		close(p.exited)
	}()
	return p
}

func (p *process) hasExited() bool {
	select {
	case <-p.exited:
		return true
	default:
		return false
	}
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
