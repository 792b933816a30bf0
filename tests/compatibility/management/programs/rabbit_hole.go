// Runs the specs of rabbit-hole instead of its own test file, and prints a line for each.
package rabbithole

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/onsi/ginkgo"
	"github.com/onsi/ginkgo/config"
	"github.com/onsi/ginkgo/types"
	"github.com/onsi/gomega"
)

// Time that the specs wait until a response contains their changes.
var wait, _ = time.ParseDuration(os.Getenv("WAIT_MS") + "ms")

type lines struct{}

func (lines) SpecSuiteWillBegin(config.GinkgoConfigType, *types.SuiteSummary) {}
func (lines) BeforeSuiteDidRun(*types.SetupSummary)                           {}
func (lines) SpecWillRun(*types.SpecSummary)                                  {}
func (lines) AfterSuiteDidRun(*types.SetupSummary)                            {}
func (lines) SpecSuiteDidEnd(*types.SuiteSummary)                             {}

func (lines) SpecDidComplete(spec *types.SpecSummary) {
	// The first text belongs to the whole file.
	name := strings.Join(spec.ComponentTexts[2:], " ")
	switch {
	case spec.Passed():
		fmt.Printf("passed\t%s\n", name)
	case spec.HasFailureState():
		failure := strings.Join(strings.Fields(spec.Failure.Message), " ")
		fmt.Printf("failed\t%s\t%s: %s\n", name, spec.Failure.Location.String(), failure)
	}
}

// The printed lines contain the failures.
type verdict struct{}

func (verdict) Fail() {}

func TestRabbitHole(*testing.T) {
	for _, name := range strings.Split(os.Getenv("LEFT_OUT"), "\n") {
		if name != "" {
			config.GinkgoConfig.SkipStrings = append(config.GinkgoConfig.SkipStrings, regexp.QuoteMeta(name))
		}
	}
	gomega.RegisterFailHandler(ginkgo.Fail)
	ginkgo.RunSpecsWithCustomReporters(verdict{}, "rabbit-hole", []ginkgo.Reporter{lines{}})
}
