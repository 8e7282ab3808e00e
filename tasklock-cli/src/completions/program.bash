# Completes the program after `--`, and its arguments. Fails before that.
_tasklock_program() {
    local index runs_program=
    for ((index = 1; index < COMP_CWORD; index++)); do
        case ${COMP_WORDS[index]} in
            run | once | schedule | leader | shards | spare) runs_program=yes ;;
            --) break ;;
        esac
    done
    [[ -n $runs_program && $index -lt $COMP_CWORD ]] || return 1
    COMPREPLY=()
    if declare -F _command_offset >/dev/null; then
        # The package bash-completion knows the arguments of other programs.
        _command_offset $((index + 1))
    elif ((index + 1 == COMP_CWORD)); then
        local program
        while IFS= read -r program; do COMPREPLY+=("$program"); done < <(compgen -c -- "${COMP_WORDS[COMP_CWORD]}")
    fi
    return 0
}
