# Completion of odradek for bash. The program returns the candidates, quoted.
_odradek() {
    local reply
    COMPREPLY=()
    while IFS= read -r reply; do
        COMPREPLY+=("$reply")
    done < <("${1/#\~/$HOME}" __complete bash -- "${COMP_LINE:0:COMP_POINT}" "$2" 2>/dev/null)
    # A word such as topic/ or retention.ms= continues.
    if [[ ${#COMPREPLY[@]} == 1 && ${COMPREPLY[0]} == *[/=] ]]; then
        compopt -o nospace 2>/dev/null
    fi
    # A redirection takes a file.
    if [[ $3 == *[\<\>] ]]; then
        COMPREPLY=()
        compopt -o default 2>/dev/null
    fi
    return 0
}
complete -F _odradek odradek
