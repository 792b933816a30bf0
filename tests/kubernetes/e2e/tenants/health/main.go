// Prints the health of a Kubernetes object as Flux and Argo CD compute it, such as "Current Healthy".
//
//	health ARGOCD_PATCH OBJECT_AS_JSON
//
// Flux uses the library kstatus. Argo CD runs the script of the patch in this Lua interpreter.
package main

import (
	"fmt"
	"log"
	"os"

	"github.com/fluxcd/cli-utils/pkg/kstatus/status"
	lua "github.com/yuin/gopher-lua"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"
)

func main() {
	var patch struct{ Data map[string]string }
	text, err := os.ReadFile(os.Args[1])
	check(err)
	check(yaml.Unmarshal(text, &patch))
	var object unstructured.Unstructured
	check(object.UnmarshalJSON([]byte(os.Args[2])))

	flux, err := status.Compute(&object)
	check(err)

	// Argo CD opens few libraries, and none for strings.
	state := lua.NewState(lua.Options{SkipOpenLibs: true})
	lua.OpenBase(state)
	state.SetGlobal("obj", toLua(state, object.Object))
	check(state.DoString(patch.Data["resource.customizations.health.warrenmq.dev_"+object.GetKind()]))
	fmt.Println(flux.Status, state.GetField(state.Get(-1), "status"))
}

func toLua(state *lua.LState, value any) lua.LValue {
	table := state.NewTable()
	switch value := value.(type) {
	case map[string]any:
		for key, field := range value {
			table.RawSetString(key, toLua(state, field))
		}
	case []any:
		for _, element := range value {
			table.Append(toLua(state, element))
		}
	case string:
		return lua.LString(value)
	case int64:
		return lua.LNumber(value)
	case bool:
		return lua.LBool(value)
	default:
		return lua.LNil
	}
	return table
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
