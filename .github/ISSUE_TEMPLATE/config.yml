# GitHub shows a link to SECURITY.md beside the forms, and the bug form sends security reports there.
blank_issues_enabled: false
