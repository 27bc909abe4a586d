# Completion of dunlin for bash.
_dunlin() {
  local line
  COMPREPLY=()
  while IFS= read -r line; do
    if [ "$line" = :files ]; then
      compopt -o default -o filenames 2>/dev/null
      return
    fi
    line=${line%%$'\t'*}
    # Bash replaces only the text after the equals sign.
    case ${COMP_WORDS[COMP_CWORD]} in --*=*) ;; *) [[ $line != --*=* ]] || line=${line#*=} ;; esac
    COMPREPLY+=("$line")
  done < <("${COMP_WORDS[0]}" __complete "${COMP_WORDS[@]:1:COMP_CWORD}" 2>/dev/null)
}
complete -F _dunlin dunlin
