// Command faults breaks lock servers while clients use them, and checks what the clients saw. run.sh has its usage.
package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"

	"tenure/tests/lock_server_faults/history"
	"tenure/tests/lock_server_faults/lab"
)

func main() {
	passed := false
	if failure := lab.Try(func() { passed = dispatch(os.Args[1:]) }); failure != "" {
		fmt.Fprintln(os.Stderr, failure)
	}
	if !passed {
		os.Exit(1)
	}
}

func dispatch(words []string) bool {
	var scenarios []scenario
	switch append(words, "")[0] {
	case "sandbox":
		runInSandbox(words[1], lab.Must(strconv.Atoi(words[2])), words[3])
		return true
	case "list":
		for _, f := range faults {
			fmt.Printf("%-22s %s\n", f.name, f.modes)
		}
		return true
	case "kills":
		return runKills(words[1:], lab.Setting("TENURE_KILLS", 1000))
	case "quick":
		scenarios = choose(quick)
	case "early":
		for _, s := range choose(early) {
			s.isControl = true
			scenarios = append(scenarios, s)
		}
	default:
		scenarios = choose(words)
	}
	return runAll(scenarios, lab.Setting("TENURE_CLUSTER_JOBS", 3), func(scenario, report) {})
}

func runInSandbox(name string, kills int, directory string) {
	var s scenario
	if mode, _, _ := strings.Cut(name, "/"); kills > 0 {
		s = killBatch(lab.Mode(mode), kills)
	} else {
		s = choose([]string{name})[0]
	}
	lab.Check(json.NewEncoder(os.Stdout).Encode(execute(s, directory)))
}

// spawn runs a scenario in a sandbox of its own.
func spawn(s scenario, directory string) (r report) {
	failure := lab.Try(func() {
		lab.Check(os.Mkdir(directory, 0o755))
		log := lab.Must(os.Create(filepath.Join(directory, "scenario.log")))
		defer log.Close()
		command := lab.Sandbox("sandbox", s.String(), strconv.Itoa(s.kills), directory)
		command.Stderr = log
		lab.Check(json.Unmarshal(lab.Must(command.Output()), &r))
	})
	if failure != "" {
		r.Problems = append(r.Problems, "the sandbox failed: "+string(failure))
	}
	return r
}

// runAll runs so many scenarios at a time and prints a row for each. It keeps the directories of those that fail.
func runAll(scenarios []scenario, jobs int, collect func(scenario, report)) bool {
	root := lab.Must(os.MkdirTemp("", "tenure-faults-"))
	// PostgreSQL runs as another user.
	lab.Check(os.Chmod(root, 0o755))
	keepsAll := os.Getenv("TENURE_CLUSTER_KEEP") != ""
	fmt.Println(legend)
	printHeader()
	var (
		mutex   sync.Mutex
		running sync.WaitGroup
		failed  int
	)
	slots := make(chan struct{}, jobs)
	for i, s := range scenarios {
		slots <- struct{}{}
		running.Add(1)
		go func() {
			defer func() { <-slots; running.Done() }()
			directory := filepath.Join(root, fmt.Sprintf("%d-%s-%s", i, s.mode, s.name))
			r := spawn(s, directory)
			mutex.Lock()
			defer mutex.Unlock()
			collect(s, r)
			if !show(s, r, directory) {
				failed++
			} else if !keepsAll {
				lab.Check(os.RemoveAll(directory))
			}
		}()
	}
	running.Wait()
	if os.Remove(root) != nil {
		fmt.Println("logs and histories are in", root)
	}
	fmt.Printf("%d passed, %d failed\n", len(scenarios)-failed, failed)
	return failed == 0
}

// show prints the result of a scenario, and reports whether it passed.
func show(s scenario, r report, directory string) bool {
	passed := r.passed()
	if s.isControl {
		r.Notes = append(r.Notes, "a control: must have two holders")
		passed = r.Violations[history.TwoHolders] > 0 && r.Violations[history.NotLinearizable] > 0
	}
	if passed {
		r.print("ok", s.String())
		return true
	}
	r.print("FAIL", s.String())
	for _, line := range slices.Concat(r.Problems, r.Examples, []string{"see " + directory}) {
		fmt.Println("    ", line)
	}
	return false
}
